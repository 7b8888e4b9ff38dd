//! Flag syntax that `skiff build` and `skiff run` share with Docker, and a message for each flag that they lack.

use anyhow::{Context as _, bail};
use clap::{Arg, ArgAction, ArgMatches, Command};
use std::marker::PhantomData;
use std::net::IpAddr;

/// What happens when a flag is given.
pub enum Handling {
    /// Skiff already behaves as the flag requests.
    Accept,
    /// The command continues without it, for this reason.
    Warn(&'static str),
    /// The result would be wrong or less protected without it. The text is the next step.
    Reject(&'static str),
}

/// Docker flags that a command does not implement.
pub trait FlagTable {
    /// Flags separated by spaces. `name=` takes a value, and `name=a|b` lists values that need no message.
    const FLAGS: &[(&str, Handling)];
}

/// The flags of a table that were given. They are hidden from the help. Flatten this after all other flags.
#[derive(Clone, Debug, Default)]
pub struct DockerFlags<T>(Vec<(&'static str, usize)>, PhantomData<T>);

/// Each flag's name, its accepted values if it takes one, and its row.
fn flags<T: FlagTable>() -> impl Iterator<Item = (&'static str, Option<&'static str>, usize)> {
    T::FLAGS.iter().enumerate().flat_map(|(row, (flags, _))| {
        flags.split_whitespace().map(move |flag| match flag.split_once('=') {
            Some((name, values)) => (name, Some(values), row),
            None => (flag, None, row),
        })
    })
}

impl<T: FlagTable> DockerFlags<T> {
    /// Prints the warnings, and fails for the first flag that is rejected.
    pub fn check(&self) -> anyhow::Result<()> {
        for (name, row) in &self.0 {
            match T::FLAGS[*row].1 {
                Handling::Accept => {}
                Handling::Warn(reason) => eprintln!("warning: --{name} has no effect: {reason}"),
                Handling::Reject(advice) => bail!("--{name} is not supported: {advice}"),
            }
        }
        Ok(())
    }
}

impl<T: FlagTable> clap::FromArgMatches for DockerFlags<T> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let needs_handling = |(name, accepted, _): &(&str, Option<&str>, usize)| {
            let mut values = matches.get_many::<String>(name).into_iter().flatten();
            values
                .any(|value| !value.is_empty() && !accepted.unwrap_or("false").split('|').any(|choice| choice == value))
        };
        Ok(DockerFlags(flags::<T>().filter(needs_handling).map(|(name, _, row)| (name, row)).collect(), PhantomData))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|new| *self = new)
    }
}

impl<T: FlagTable> clap::Args for DockerFlags<T> {
    /// As in Docker, the last of a repeated flag wins, and a switch also accepts `=true` and `=false`.
    fn augment_args(command: Command) -> Command {
        let switch = |arg: Arg| arg.num_args(0..=1).require_equals(true).default_missing_value("true");
        let command = command.args_override_self(true).mut_args(|arg| match arg.get_action() {
            ArgAction::SetTrue => switch(arg.action(ArgAction::Set).value_name("BOOL"))
                .value_parser(clap::builder::BoolishValueParser::new())
                .default_value("false")
                .hide_default_value(true)
                .hide_possible_values(true),
            _ => arg,
        });

        command.args(flags::<T>().map(|(name, values, _)| {
            let arg = Arg::new(name).long(name).action(ArgAction::Append).hide(true);
            let arg = arg.short((name == "attach").then_some('a'));
            if values.is_some() { arg.allow_negative_numbers(true) } else { switch(arg) }
        }))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

/// Parses a size such as `512m`, `1.5g` or `2GiB` into bytes. All units are powers of 1024.
pub fn bytes(text: &str) -> anyhow::Result<u64> {
    let lower = text.to_ascii_lowercase();
    let unit_start = lower.find(|character: char| !character.is_ascii_digit() && character != '.');
    let (digits, unit) = lower.split_at(unit_start.unwrap_or(lower.len()));

    let is_unit = |prefix: &&str| unit.trim().strip_prefix(prefix).is_some_and(|rest| ["", "b", "ib"].contains(&rest));
    let power = ["", "k", "m", "g", "t", "p"].iter().position(is_unit);
    let size = digits.parse::<f64>().ok().zip(power).map(|(number, power)| number * (1u64 << (10 * power)) as f64);
    let size = size.filter(|size| *size < i64::MAX as f64);
    size.map(|size| size as u64).context("expected a number with an optional k, m or g suffix")
}

/// Converts `NAME:ADDRESS` or `NAME=ADDRESS` to a line of hosts(5). `gateway` resolves the address `host-gateway`.
pub fn hosts_line(text: &str, gateway: fn() -> anyhow::Result<IpAddr>) -> anyhow::Result<String> {
    let parts = text.split_once('=').or_else(|| text.split_once(':'));
    let parts = parts.filter(|(name, _)| !name.is_empty() && !name.contains(char::is_control));
    let (name, address) = parts.context("expected NAME:ADDRESS")?;
    let address: IpAddr = match address {
        "host-gateway" => gateway()?,
        _ => address.trim_matches(['[', ']']).parse()?,
    };
    Ok(format!("{address}\t{name}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_accept_docker_units() {
        let parsed = ["7", "7b", "1.5g", "512M", "2GiB", "1 kb"].map(|text| bytes(text).unwrap());
        assert_eq!(parsed, [7, 7, 3 << 29, 512 << 20, 2 << 30, 1024]);

        for bad in ["", "m", "5x", "-1", "1.2.3", "99999999p"] {
            assert!(bytes(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn extra_hosts_become_hosts_file_lines() {
        let hosts_line = |text: &str| hosts_line(text, || bail!("no gateway"));
        assert_eq!(hosts_line("db:192.0.2.1").unwrap(), "192.0.2.1\tdb\n");
        assert_eq!(["db:::1", "db=[::1]"].map(|text| hosts_line(text).unwrap()), ["::1\tdb\n"; 2]);
        assert!(["db", "db:x", ":192.0.2.1", "a\nb:192.0.2.1"].iter().all(|text| hosts_line(text).is_err()));
    }
}
