//! The settings with which this machine's service runs: the configuration file, and the unit's environment file.

use crate::commands::run::{AgentArgs, ServerArgs};
use crate::config_file::{self, DEFAULT_PATH, Keys};
use anyhow::Context as _;
use clap::builder::Resettable;
use clap::{ArgMatches, Args as _, Command, FromArgMatches as _};
use std::path::{Path, PathBuf};

pub const DEFAULT_DATA_DIR: &str = "/var/lib/skiff";

#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Server,
    Agent,
}

impl Role {
    pub const ALL: [Role; 2] = [Role::Server, Role::Agent];

    pub fn name(self) -> &'static str {
        if self == Role::Server { "server" } else { "agent" }
    }

    pub fn unit(self) -> &'static str {
        if self == Role::Server { "skiff-server.service" } else { "skiff-agent.service" }
    }

    pub fn env_file(self) -> PathBuf {
        format!("/etc/skiff/{}.env", self.name()).into()
    }

    /// The flags of `skiff server` or `skiff agent`.
    pub fn command(self) -> Command {
        let command = Command::new(self.name());
        if self == Role::Server { ServerArgs::augment_args(command) } else { AgentArgs::augment_args(command) }
    }

    /// The command as the service parses it, which does not have this process's environment.
    fn service_command(self) -> Command {
        self.command().mut_args(|arg| arg.env(None)).args_override_self(true).no_binary_name(true)
    }

    /// The role with which a data directory has joined a cluster.
    pub fn of_data(data_dir: &Path) -> Option<Role> {
        let identities = [(Role::Server, "server/ca.key"), (Role::Agent, "agent/node.crt")];
        identities.into_iter().find(|(_, file)| data_dir.join(file).exists()).map(|(role, _)| role)
    }

    /// The flags that the unit takes from its environment file.
    fn env_flags(self) -> anyhow::Result<Vec<String>> {
        Ok(env_flags(&String::from_utf8_lossy(&read(&self.env_file())?.unwrap_or_default()), self))
    }

    /// The keys that the unit's environment file sets.
    pub fn env_keys(self) -> anyhow::Result<Keys> {
        let matches = self.parse_partial(&self.env_flags()?);
        config_file::keys(&self.command(), &matches.with_context(|| self.env_file().display().to_string())?)
    }

    /// Parses flags that need not be complete.
    pub fn parse_partial(self, flags: &[String]) -> anyhow::Result<ArgMatches> {
        let command = optional(self.service_command());
        command.try_get_matches_from(flags).map_err(summary)
    }

    /// Converts a configuration file to flags, without those that `matches` has.
    pub fn flags_of(self, file: &[u8], matches: &ArgMatches) -> anyhow::Result<Vec<String>> {
        config_file::flags(&Command::new("skiff").subcommands(Role::ALL.map(Role::command)), self.name(), file, matches)
    }

    /// Parses the flags that the service would have with this configuration file.
    fn service_matches(self, file: &[u8]) -> anyhow::Result<ArgMatches> {
        let mut flags = self.env_flags()?;
        flags.extend(self.flags_of(file, &self.parse_partial(&flags)?).context(DEFAULT_PATH)?);
        self.service_command().try_get_matches_from(flags).map_err(summary)
    }

    pub fn server_options(file: &[u8]) -> anyhow::Result<skiff_server::Options> {
        let matches = Role::Server.service_matches(file)?;
        ServerArgs::from_arg_matches(&matches)?.options(&matches)
    }

    /// Checks that the service would accept this configuration file.
    pub fn validate(self, file: &[u8]) -> anyhow::Result<()> {
        match self {
            Role::Server => Role::server_options(file).map(drop),
            Role::Agent => AgentArgs::from_arg_matches(&self.service_matches(file)?)?.options().map(drop),
        }
    }
}

/// Makes every flag optional, because the configuration file may have it already.
pub fn optional(command: Command) -> Command {
    command.mut_args(|arg| arg.required(false).requires(Resettable::<clap::Id>::Reset))
}

/// A parse error without the usage text.
fn summary(error: clap::Error) -> anyhow::Error {
    let message = error.to_string();
    let first = message.trim_start_matches("error: ").split("\n\n").next().unwrap_or_default();
    anyhow::anyhow!("{}", first.split_whitespace().collect::<Vec<_>>().join(" "))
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
        let configured_path = role.env_keys()?.get("config").map(config_file::texts).map(|path| path.concat());
        let path = configured_path.unwrap_or(DEFAULT_PATH.into());
        Settings::with_file(role, &read(path.as_ref())?.unwrap_or_default()).context(path)
    }

    pub fn with_file(role: Role, file: &[u8]) -> anyhow::Result<Settings> {
        let mut keys = config_file::parse(file)?.1;
        keys.extend(role.env_keys()?);
        Ok(Settings { role, keys })
    }

    /// The value of a flag as on the command line, or its default.
    pub fn get(&self, key: &str) -> Option<String> {
        let default = || {
            let command = self.role.command();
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
