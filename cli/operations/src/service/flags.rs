//! Parses the flags of `skiff server` and `skiff agent` for commands that pass them on to a service.

use super::config_file::{self, Keys};
use super::layout::Role;
use anyhow::Context as _;
use clap::builder::Resettable;
use clap::parser::ValueSource;
use clap::{ArgMatches, Command};
use std::path::PathBuf;

/// Each role's flags: the real one in the full binary, and an [outline](super::outline) in the client.
#[derive(Clone, Copy, Debug)]
pub struct ServiceFlags(pub fn(Role) -> Command);

impl ServiceFlags {
    pub fn command(self, role: Role) -> Command {
        self.0(role)
    }

    /// The command as the service parses it, which does not have this process's environment.
    fn service_command(self, role: Role) -> Command {
        self.command(role).mut_args(|arg| arg.env(None)).args_override_self(true).no_binary_name(true)
    }

    pub fn parse(self, role: Role, flags: &[String]) -> anyhow::Result<ArgMatches> {
        self.service_command(role).try_get_matches_from(flags).map_err(summary)
    }

    /// Parses flags that need not be complete.
    pub fn parse_partial(self, role: Role, flags: &[String]) -> anyhow::Result<ArgMatches> {
        optional(self.service_command(role)).try_get_matches_from(flags).map_err(summary)
    }

    /// Converts a configuration file to flags, without those that `matches` has.
    pub fn of_file(self, role: Role, file: &[u8], matches: &ArgMatches) -> anyhow::Result<Vec<String>> {
        config_file::flags(&Command::new("skiff").subcommands(Role::ALL.map(self.0)), role.name(), file, matches)
    }

    /// The values of the command line, including those of the file that `--config` names.
    pub fn given_keys(self, role: Role, matches: &clap::ArgMatches) -> anyhow::Result<Keys> {
        let mut keys = config_file::keys(&self.command(role), matches)?;
        keys.shift_remove("config");
        if let Some(path) = matches.get_one::<PathBuf>("config") {
            let file =
                std::fs::read(path).with_context(|| format!("reading the configuration file {}", path.display()))?;
            let flags = self.of_file(role, &file, matches).with_context(|| path.display().to_string())?;
            keys.extend(config_file::keys(&self.command(role), &self.parse_partial(role, &flags)?)?);
        }

        // AWS variables that happen to be set are the user's own, unless this command names a bucket.
        if !keys.contains_key("backup-s3") {
            let is_inherited =
                |key: &str| matches.value_source(&key.replace('-', "_")) == Some(ValueSource::EnvVariable);
            keys.retain(|key, _| !(key.starts_with("s3-") && is_inherited(key)));
        }
        Ok(keys)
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
