//! Removes credentials from text that leaves the machine in a support bundle.
//!
//! Skiff logs no credentials itself. This is for what it only passes on: command lines, URLs, and the messages of
//! other programs. It recognizes credentials by their shape or by the name beside them, so it cannot find them all.

use regex::Regex;
use std::sync::LazyLock;

const REDACTED: &str = "[redacted]";
/// The endings of names whose values are credentials.
const NAMES: &str = "token|password|passwd|passphrase|(?:secret|access|api|private)[-_]?key|[-_]secret|credentials?";

/// Each pattern's group `keep`, if it has one, stays in front of the replacement, and `after` behind it.
static PATTERNS: LazyLock<Vec<Regex>> = LazyLock::new(|| {
    let patterns = [
        r"(?s)-----BEGIN [A-Z ]*PRIVATE KEY-----[A-Za-z0-9+/=\r\n\\ ]*(?:-----END [A-Z ]*PRIVATE KEY-----)?",
        r"AGE-SECRET-KEY-[0-9A-Z-]+",
        // A join token, and a JWT.
        r"K[0-9a-fA-F]{64}\.[a-z]+\.[a-z0-9]{6}\.[a-z0-9]{16}",
        r"eyJ[A-Za-z0-9_-]{8,}\.[A-Za-z0-9_-]{8,}\.[A-Za-z0-9_-]*",
        r"(?P<keep>(?:Bearer|: Basic) )[A-Za-z0-9._~+/=-]{8,}",
        // The user information and the query of a URL.
        r#"(?P<keep>://)[^/ \n"]+(?P<after>@)"#,
        r#"(?P<keep>://[^ \n"?]+\?)[^ \n")\\]+"#,
        &format!(r#"(?P<keep>(?i-u:{NAMES})(?:=|\\?": ?)\\?")[^"\\\n]+"#),
        &format!(r#"(?P<keep>(?i-u:{NAMES})=)[^ \n"\\]+"#),
    ];
    patterns.iter().map(|pattern| Regex::new(pattern).expect("a constant pattern")).collect()
});

static SECRET_FLAG: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(&format!("^--[a-z0-9-]*(?:{NAMES})$")).expect("a constant pattern"));

/// Replaces private keys, tokens, passwords and the secret parts of URLs in `text`.
pub fn redact(text: &str) -> String {
    let replacement = format!("${{keep}}{REDACTED}${{after}}");
    PATTERNS.iter().fold(text.to_owned(), |text, pattern| pattern.replace_all(&text, &replacement).into_owned())
}

/// Like [`redact`] for a command line, in which a flag's value can be the next argument.
pub fn redact_arguments(arguments: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut redacted = Vec::new();
    let mut follows_secret_flag = false;

    for argument in arguments {
        redacted.push(match argument.split_once('=') {
            _ if follows_secret_flag => REDACTED.to_owned(),
            Some((flag, _)) if SECRET_FLAG.is_match(flag) => format!("{flag}={REDACTED}"),
            _ => redact(&argument),
        });
        follows_secret_flag = SECRET_FLAG.is_match(&argument);
    }
    redacted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_replaced_and_the_rest_stays() {
        let join_token = format!("join with K{}.agent.abcdef.0123456789abcdef now", "a".repeat(64));
        let cases = [
            (join_token.as_str(), "join with [redacted] now"),
            ("a\n-----BEGIN EC PRIVATE KEY-----\nMHc+\n-----END EC PRIVATE KEY-----\nb", "a\n[redacted]\nb"),
            ("got eyJhbGciOiJFUzI1.eyJzdWIiOiJ4In0.c2ln, expired", "got [redacted], expired"),
            ("Authorization: Bearer abcdefgh123", "Authorization: Bearer [redacted]"),
            ("postgres://app:p@ss@db:5432/shop", "postgres://[redacted]@db:5432/shop"),
            ("GET (https://s3.test/blob?Signature=abc) failed", "GET (https://s3.test/blob?[redacted]) failed"),
            ("DB_PASSWORD=hunter2 user=app", "DB_PASSWORD=[redacted] user=app"),
            (r#"{"apiKey": "two words"}"#, r#"{"apiKey": "[redacted]"}"#),
            ("secret=shop/db image=web@sha256:12 token: expired", "secret=shop/db image=web@sha256:12 token: expired"),
        ];
        for (text, expected) in cases {
            assert_eq!(redact(text), expected);
        }
    }

    #[test]
    fn values_of_secret_flags_are_replaced() {
        let arguments = ["--token", "x", "--s3-secret-key=a b", "--token-auth-file", "/tokens.csv"];
        let expected = ["--token", REDACTED, "--s3-secret-key=[redacted]", "--token-auth-file", "/tokens.csv"];
        assert_eq!(redact_arguments(arguments.map(String::from)), expected);
    }
}
