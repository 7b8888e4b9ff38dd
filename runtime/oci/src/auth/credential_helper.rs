//! Docker's credential helpers (`credsStore`, `credHelpers`): programs named `docker-credential-NAME` that hold
//! registry passwords.
//!
//! They run only for the configuration of the user at the command line, never for a pull secret.

use super::credentials::Credentials;
use crate::name::ImageName;
use serde_json::Value;
use std::io::{self, Write};
use std::process::{Command, Stdio};

impl Credentials {
    /// [`Credentials::from_docker_config`] for the user's own configuration: its credential helper is run first.
    ///
    /// A helper that fails is logged, and the configuration's `auths` are used.
    pub fn from_user_config(text: &[u8], image: &ImageName) -> Option<Credentials> {
        let config: Value = serde_json::from_slice(text).ok()?;
        let stored = find_helper(&config, &image.registry).and_then(|(name, server)| {
            let program = format!("docker-credential-{name}");
            let log_failure =
                |error: &io::Error| tracing::warn!("cannot get credentials for {server} from {program}: {error}");
            run_helper(Command::new(&program), server).inspect_err(log_failure).ok()?
        });
        stored.or_else(|| Credentials::from_docker_config(text, image))
    }
}

/// The helper for a registry, and the server name under which `docker login` stores its credentials.
fn find_helper<'a>(config: &'a Value, registry: &'a str) -> Option<(&'a str, &'a str)> {
    let server = if registry == "docker.io" { "https://index.docker.io/v1/" } else { registry };
    let registry_helper = [server, registry].into_iter().find_map(|key| config["credHelpers"][key].as_str());
    let name = registry_helper.or(config["credsStore"].as_str())?;
    (!name.is_empty() && !name.contains('/')).then_some((name, server))
}

/// Why a helper exited with an error.
enum Failure {
    NoCredentials,
    Other,
}

impl Failure {
    /// The protocol reports both with the same exit code, so only the output distinguishes them.
    fn parse(output: &str) -> Failure {
        if output.contains("credentials not found") { Failure::NoCredentials } else { Failure::Other }
    }
}

fn run_helper(mut helper: Command, server: &str) -> io::Result<Option<Credentials>> {
    let mut child = helper.arg("get").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    if let Some(mut input) = child.stdin.take() {
        // A helper that exits without reading reports why by its status.
        let _ = input.write_all(server.as_bytes());
    }

    let output = child.wait_with_output()?;
    if !output.status.success() {
        let message = String::from_utf8_lossy(&output.stdout);
        return match Failure::parse(&message) {
            Failure::NoCredentials => Ok(None),
            Failure::Other => Err(io::Error::other(format!("{}: {:.200}", output.status, message.trim()))),
        };
    }

    let response: Value = serde_json::from_slice(&output.stdout)?;
    let field = |name: &str| response[name].as_str().filter(|text| !text.is_empty()).map(str::to_owned);
    Ok(field("Username").zip(field("Secret")).map(|(username, password)| Credentials { username, password }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_registrys_own_helper_takes_precedence() {
        let config = serde_json::json!({"credsStore": "pass", "credHelpers": {"gcr.io": "gcloud", "x.io": "../x"}});
        assert_eq!(find_helper(&config, "gcr.io"), Some(("gcloud", "gcr.io")));
        assert_eq!(find_helper(&config, "docker.io"), Some(("pass", "https://index.docker.io/v1/")));
        assert_eq!(find_helper(&config, "x.io"), None);
        assert_eq!(find_helper(&Value::Null, "gcr.io"), None);
    }

    #[test]
    fn a_helper_gets_the_server_on_stdin() {
        let run = |script: &str| {
            let mut command = Command::new("sh");
            command.args(["-c", script]);
            run_helper(command, "gcr.io").map(|found| found.map(|found| (found.username, found.password))).map_err(drop)
        };

        let echo = r#"printf '{"Username":"%s","Secret":"%s"}' "$0" "$(cat)""#;
        assert_eq!(run(echo), Ok(Some(("get".into(), "gcr.io".into()))));
        assert_eq!(run("echo credentials not found in native keychain; exit 1"), Ok(None));
        assert_eq!(run("echo locked; exit 1"), Err(()));
    }
}
