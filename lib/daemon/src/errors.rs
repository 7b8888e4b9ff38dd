//! Formats an error with its causes, because the outermost message, such as "transport error", rarely helps.

use std::error::Error;

/// Joins the messages of an error and its causes with colons, without repeating any.
pub fn error_chain(error: &dyn Error) -> String {
    with_causes(error.to_string(), error)
}

/// Like [`error_chain`], with `text` in place of the error's own message.
pub fn with_causes(mut text: String, error: &dyn Error) -> String {
    for cause in std::iter::successors(error.source(), |&cause| cause.source()) {
        let message = cause.to_string();
        if !text.contains(&message) {
            text = format!("{text}: {message}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_that_is_already_quoted_is_left_out() {
        let error = anyhow::anyhow!("refused").context("connecting: refused").context("transport error");

        assert_eq!(error_chain(&*error), "transport error: connecting: refused");
        assert_eq!(with_causes("no leader".into(), &*error), "no leader: connecting: refused");
    }
}
