//! Formatting and classification of API errors for the kubectl-style commands.

use skiff_client::Error;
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
    let Some(status) = error.downcast_ref().and_then(Error::status) else { return format!("error: {error:#}") };
    let message = &status.message;
    match status.reason.as_deref().filter(|reason| !reason.is_empty()) {
        Some(reason) => format!("Error from server ({reason}): {message}"),
        None => format!("Error from server: {message}"),
    }
}

/// Whether the error is a 404 from the server.
pub fn is_missing(error: &Error) -> bool {
    matches!(error, Error::NotFound(_))
}
