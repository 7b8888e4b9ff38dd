//! Formatting and classification of API errors for the kubectl-style commands.

use skiff_client::ApiError;
use skiff_console::print::is_broken_pipe;
use std::process::ExitCode;

/// Prints a command's error in kubectl's format, which scripts expect.
pub fn exit_code(result: anyhow::Result<ExitCode>) -> ExitCode {
    result.unwrap_or_else(|error| {
        if is_broken_pipe(&error) {
            return ExitCode::SUCCESS;
        }
        eprintln!("{}", format_error(&error));
        ExitCode::FAILURE
    })
}

/// Formats a server or client error as kubectl does.
pub fn format_error(error: &anyhow::Error) -> String {
    let Some(api_error) = error.downcast_ref::<ApiError>() else { return format!("error: {error:#}") };
    let message = api_error.status["message"].as_str().map_or_else(|| api_error.status.to_string(), String::from);
    match api_error.status["reason"].as_str().filter(|reason| !reason.is_empty()) {
        Some(reason) => format!("Error from server ({reason}): {message}"),
        None => format!("Error from server: {message}"),
    }
}

/// Whether the error is a 404 from the server.
pub fn is_missing(error: &anyhow::Error) -> bool {
    error.downcast_ref::<ApiError>().is_some_and(|api_error| api_error.code == 404)
}
