//! Converts between the parsed flags of `skiff server` and the cluster-wide settings in the store.
//!
//! Stored values pass through the flags' own parsers, so a new cluster-wide flag needs no code here.

use clap::builder::Resettable;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use skiff_server::settings::{Flags, SETTINGS, Values};
use std::ffi::{OsStr, OsString};

/// Returns the values of a flag, unless it has its default.
fn given_values<'a>(arg: &Arg, matches: &'a ArgMatches) -> Vec<&'a OsStr> {
    let id = arg.get_id().as_str();
    let is_given = matches.value_source(id).is_some_and(|source| source != ValueSource::DefaultValue);
    matches.get_raw(id).filter(|_| is_given).into_iter().flatten().collect()
}

/// Extracts the cluster-wide flags.
pub fn read(command: &Command, matches: &ArgMatches) -> Flags {
    let text = |value: &OsStr| value.to_string_lossy().into_owned();
    let mut flags = Flags::default();
    for arg in command.get_arguments() {
        let Some(setting) = SETTINGS.iter().find(|setting| arg.get_long() == Some(setting.flag)) else { continue };
        flags.defaults.insert(setting.flag.into(), arg.get_default_values().iter().map(|value| text(value)).collect());
        flags.given.insert(setting.flag.into(), given_values(arg, matches).into_iter().map(text).collect());
    }

    flags.given.retain(|_, values| !values.is_empty());
    flags
}

/// Parses the command line again, with `settings` in place of its cluster-wide flags.
pub fn replace(command: Command, matches: &ArgMatches, settings: &Values) -> Result<ArgMatches, clap::Error> {
    let mut arguments = Vec::<OsString>::new();
    for arg in command.get_arguments() {
        let long = arg.get_long().unwrap_or_default();
        let values = match settings.get(long) {
            Some(values) => values.iter().map(OsStr::new).collect(),
            None => given_values(arg, matches),
        };

        let flag = OsString::from(format!("--{long}"));
        if arg.get_action().takes_values() {
            arguments.extend(values.into_iter().map(|value| [flag.as_os_str(), value].join(OsStr::new("="))));
        } else if values.iter().any(|value| *value != "false") {
            arguments.push(flag);
        }
    }

    // The values of environment variables are among the arguments.
    let command = command.mut_args(|arg| arg.env(None).requires(Resettable::<clap::Id>::Reset));
    command.no_binary_name(true).try_get_matches_from(arguments)
}
