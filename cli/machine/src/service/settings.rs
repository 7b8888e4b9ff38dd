//! The settings with which this machine's service runs: the configuration file, and the unit's environment file.

use crate::flags::service::{AgentArgs, ServerArgs};
use anyhow::Context as _;
use clap::{ArgMatches, Args as _, Command, FromArgMatches as _};
use skiff_operations::service::config_file::{self, DEFAULT_PATH, Keys};
use skiff_operations::service::flags::ServiceFlags;
use skiff_operations::service::layout::{DEFAULT_DATA_DIR, Role};
use std::path::{Path, PathBuf};

pub const FLAGS: ServiceFlags = ServiceFlags(|role| match role {
    Role::Server => ServerArgs::augment_args(Command::new(role.name())),
    Role::Agent => AgentArgs::augment_args(Command::new(role.name())),
});

/// The flags that the unit takes from its environment file.
fn unit_flags(role: Role) -> anyhow::Result<Vec<String>> {
    Ok(env_flags(&String::from_utf8_lossy(&read(&role.env_file())?.unwrap_or_default()), role))
}

/// The keys that the unit's environment file sets.
pub fn env_keys(role: Role) -> anyhow::Result<Keys> {
    let matches = FLAGS.parse_partial(role, &unit_flags(role)?);
    config_file::keys(&FLAGS.command(role), &matches.with_context(|| role.env_file().display().to_string())?)
}

/// Parses the flags that the service would have with this configuration file.
fn service_matches(role: Role, file: &[u8]) -> anyhow::Result<ArgMatches> {
    let mut flags = unit_flags(role)?;
    flags.extend(FLAGS.of_file(role, file, &FLAGS.parse_partial(role, &flags)?).context(DEFAULT_PATH)?);
    FLAGS.parse(role, &flags)
}

pub fn server_options(file: &[u8]) -> anyhow::Result<skiff_server::Options> {
    let matches = service_matches(Role::Server, file)?;
    ServerArgs::from_arg_matches(&matches)?.options(&matches)
}

/// Checks that the service would accept this configuration file.
pub fn validate(role: Role, file: &[u8]) -> anyhow::Result<()> {
    match role {
        Role::Server => server_options(file).map(drop),
        Role::Agent => AgentArgs::from_arg_matches(&service_matches(role, file)?)?.options().map(drop),
    }
}

/// The content of a file, or `None` if it does not exist.
pub fn read(path: &Path) -> anyhow::Result<Option<Vec<u8>>> {
    match std::fs::read(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some).with_context(|| format!("reading {}", path.display())),
    }
}

/// Converts an `EnvironmentFile` to the flags that its variables become.
fn env_flags(text: &str, role: Role) -> Vec<String> {
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace("\\\n", "");
    let variable = |name: &str| {
        let mut assignments = text.lines().rev().filter_map(|line| line.split_once('='));
        let value = assignments.find(|(key, _)| key.trim() == name)?.1.trim();
        let unquoted = ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
        Some(unquoted.unwrap_or(value)).filter(|value| !value.is_empty())
    };
    let server = variable("SERVER").filter(|_| role == Role::Agent).map(|server| format!("--server={server}"));
    let token = variable("SKIFF_TOKEN").map(|token| format!("--token={token}"));
    server.into_iter().chain(token).chain(split_words(variable("OPTIONS").unwrap_or_default())).collect()
}

/// Splits at white space outside quotes, as systemd does with `$OPTIONS`.
fn split_words(text: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = None::<String>;
    let mut quote = None;
    for character in text.chars() {
        match quote {
            None if character.is_whitespace() => words.extend(word.take()),
            None if character == '"' || character == '\'' => {
                quote = Some(character);
                word.get_or_insert_default();
            }
            Some(open) if character == open => quote = None,
            _ => word.get_or_insert_default().push(character),
        }
    }

    words.extend(word);
    words
}

/// The values are not validated, so that a machine with a mistake in them can be inspected and uninstalled.
#[derive(Clone, Debug)]
pub struct Settings {
    pub role: Role,
    pub keys: Keys,
}

impl Settings {
    /// Reads the files that the role's unit uses.
    pub fn load(role: Role) -> anyhow::Result<Settings> {
        let configured_path = env_keys(role)?.get("config").map(config_file::texts).map(|path| path.concat());
        let path = configured_path.unwrap_or(DEFAULT_PATH.into());
        Settings::with_file(role, &read(path.as_ref())?.unwrap_or_default()).context(path)
    }

    pub fn with_file(role: Role, file: &[u8]) -> anyhow::Result<Settings> {
        let mut keys = config_file::parse(file)?.1;
        keys.extend(env_keys(role)?);
        Ok(Settings { role, keys })
    }

    /// The value of a flag as on the command line, or its default.
    pub fn get(&self, key: &str) -> Option<String> {
        let default = || {
            let command = FLAGS.command(self.role);
            let arg = command.get_arguments().find(|arg| arg.get_long() == Some(key))?;
            Some(arg.get_default_values().first()?.to_str()?.to_owned())
        };
        self.keys.get(key).map(|value| config_file::texts(value).join(",")).or_else(default)
    }

    /// The service's working directory is the root.
    pub fn path(&self, key: &str) -> Option<PathBuf> {
        self.get(key).map(|path| Path::new("/").join(path))
    }

    pub fn data_dir(&self) -> PathBuf {
        self.path("data-dir").unwrap_or(DEFAULT_DATA_DIR.into())
    }

    pub fn set_data_dir(&mut self, dir: &Path) -> anyhow::Result<()> {
        let dir = std::path::absolute(dir)?;
        self.keys.insert("data-dir".into(), dir.to_str().context("--data-dir is not UTF-8")?.into());
        Ok(())
    }

    /// The name of the server or the node.
    pub fn name(&self) -> String {
        crate::machine_name::resolve(&self.data_dir(), self.given_name(), self.runs_pods()).unwrap_or_default()
    }

    pub fn given_name(&self) -> Option<String> {
        self.get(if self.role == Role::Server { "name" } else { "node-name" })
    }

    pub fn runs_pods(&self) -> bool {
        self.role == Role::Agent || self.keys.get("no-agent").is_none_or(|value| value != true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn environment_files_become_flags() {
        for (text, expected) in [
            ("", ""),
            ("# SERVER=a\nSERVER=b\r\nSKIFF_TOKEN='K1'\n", "--server=b|--token=K1"),
            ("OPTIONS=--mtu 1\nOPTIONS=\"--data-dir '/a b' \\\n  --mtu=2\"", "--data-dir|/a b|--mtu=2"),
            ("SERVER=\nOPTIONS=--eviction-hard ''", "--eviction-hard|"),
        ] {
            assert_eq!(env_flags(text, Role::Agent).join("|"), expected, "{text:?}");
        }
    }
}
