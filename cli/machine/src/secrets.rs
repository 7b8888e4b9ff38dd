//! Moves tokens from process arguments, which any user can read with `ps`, to the environment.
//!
//! A server, an agent or `skiff install` with a token on its command line re-executes itself, with the same PID and the
//! token in its environment. The variable is removed after parsing so that children do not inherit it.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;

/// Secret flags and their environment variables. Repeated values are joined by commas.
pub const TOKEN: (&str, &str) = ("--token", "SKIFF_TOKEN");
pub const BOOTSTRAP_TOKENS: (&str, &str) = ("--bootstrap-token", "SKIFF_BOOTSTRAP_TOKENS");

/// Re-executes the process if its arguments contain a secret. Call it while single-threaded.
///
/// # Errors
/// Fails if `exec` fails.
pub fn move_secrets_to_env() -> std::io::Result<()> {
    let Some((arguments, secrets)) = split_secrets(std::env::args_os().skip(1)) else { return Ok(()) };
    Err(skiff_base::process::self_command().args(arguments).envs(secrets).exec())
}

/// Removes the secrets from the environment after parsing. Call it while single-threaded.
pub fn clear_secrets_from_env() {
    for (_, variable) in [TOKEN, BOOTSTRAP_TOKENS] {
        // SAFETY: there is no other thread yet that could access the environment.
        unsafe { std::env::remove_var(variable) };
    }
}

type SplitArgs = (Vec<OsString>, Vec<(&'static str, OsString)>);

/// Returns the arguments without secrets and the secrets by variable, or `None` if there are no secrets.
fn split_secrets(arguments: impl Iterator<Item = OsString>) -> Option<SplitArgs> {
    let mut arguments = arguments.peekable();
    if !arguments.peek().is_some_and(|verb| verb == "server" || verb == "agent" || verb == "install") {
        return None;
    }

    let mut remaining = Vec::new();
    let mut secrets = Vec::<(&'static str, OsString)>::new();
    while let Some(argument) = arguments.next() {
        let secret_flag = [TOKEN, BOOTSTRAP_TOKENS].into_iter().find_map(|(option, variable)| {
            let suffix = argument.as_bytes().strip_prefix(option.as_bytes())?;
            match suffix.strip_prefix(b"=") {
                Some(value) => Some((variable, Some(OsStr::from_bytes(value).to_owned()))),
                None => suffix.is_empty().then_some((variable, None)),
            }
        });
        let Some((variable, value)) = secret_flag else {
            remaining.push(argument);
            continue;
        };
        let Some(value) = value.or_else(|| arguments.next()) else {
            // The flag has no value; clap reports the error.
            remaining.push(argument);
            continue;
        };

        match secrets.iter_mut().find(|(name, _)| *name == variable) {
            Some((_, values)) => {
                values.push(",");
                values.push(&value);
            }
            None => secrets.push((variable, value)),
        }
    }
    (!secrets.is_empty()).then_some((remaining, secrets))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_secrets_from_arguments() {
        for (line, expected) in [
            ("server --name s1", None),
            ("agent --server a:1 --token Kx", Some(("agent --server a:1", "SKIFF_TOKEN:Kx"))),
            ("agent --token=Kx --server a:1", Some(("agent --server a:1", "SKIFF_TOKEN:Kx"))),
            (
                "server --bootstrap-token a --bootstrap-token=b --token c",
                Some(("server", "SKIFF_BOOTSTRAP_TOKENS:a,b SKIFF_TOKEN:c")),
            ),
            ("server --token-auth-file f", None),
            ("install agent --token Kx", Some(("install agent", "SKIFF_TOKEN:Kx"))),
            ("agent --token", None),
            ("get --token x", None),
        ] {
            let split = split_secrets(line.split(' ').map(OsString::from)).map(|(rest, secrets)| {
                let text = |t: &OsString| t.to_string_lossy().into_owned();
                let secrets: Vec<_> =
                    secrets.iter().map(|(variable, value)| format!("{variable}:{}", text(value))).collect();
                (rest.iter().map(text).collect::<Vec<_>>().join(" "), secrets.join(" "))
            });
            assert_eq!(split.as_ref().map(|(a, b)| (a.as_str(), b.as_str())), expected, "{line}");
        }
    }
}
