//! Formatting and classification of API errors for the kubectl-style commands.

use skiff_client::ApiError;

/// A failure as kubectl words it: what the server refused, or what went wrong before it was asked.
pub(super) fn words_for(error: &anyhow::Error) -> String {
    let Some(refusal) = error.downcast_ref::<ApiError>() else { return format!("error: {error:#}") };
    let message = refusal.status["message"].as_str().map_or_else(|| refusal.status.to_string(), String::from);
    match refusal.status["reason"].as_str().filter(|r| !r.is_empty()) {
        Some(reason) => format!("Error from server ({reason}): {message}"),
        None => format!("Error from server: {message}"),
    }
}

/// Whether the server said that there is no such thing.
pub(super) fn is_missing(error: &anyhow::Error) -> bool {
    error.downcast_ref::<ApiError>().is_some_and(|e| e.code == 404)
}
