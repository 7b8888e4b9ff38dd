//! The flags of `skiff server` and `skiff agent` as data, for the client, which lacks the code that defines them.
//!
//! An outline is enough to split a command line. Each host then checks the values with `skiff install --dry-run`.
//! A test in `skiff-machine` generates `outline.jsonl` from the real flags.

use super::flags::ServiceFlags;
use super::layout::Role;
use clap::builder::PossibleValuesParser;
use clap::{Arg, ArgAction, Command};
use serde::{Deserialize, Serialize};
use std::any::TypeId;
use std::path::PathBuf;
use std::sync::LazyLock;

pub const FLAGS: ServiceFlags = ServiceFlags(|role| {
    let flags = OUTLINE.iter().filter(|(owner, _)| *owner == role);
    Command::new(role.name()).args(flags.map(|(_, flag)| flag.to_arg()))
});

static OUTLINE: LazyLock<Vec<(Role, Flag)>> = LazyLock::new(|| {
    let lines = include_str!("outline.jsonl").lines();
    lines.map(|line| skiff_json::from_str(line).expect("a test has generated this file")).collect()
});

#[derive(Serialize, Deserialize)]
enum ValueType {
    None,
    Text,
    Path,
    /// `NAME=PATH`.
    NamedPath,
    OneOf(Vec<String>),
}

#[derive(Serialize, Deserialize)]
struct Flag {
    long: String,
    id: String,
    aliases: Vec<String>,
    value: ValueType,
    value_names: Vec<String>,
    is_repeatable: bool,
    delimiter: Option<char>,
    defaults: Vec<String>,
    env: Option<String>,
    help: String,
}

impl Flag {
    fn of(arg: &Arg) -> Flag {
        let value_type = arg.get_value_parser().type_id();
        let choices = arg.get_possible_values();
        let value = if !arg.get_action().takes_values() {
            ValueType::None
        } else if value_type == TypeId::of::<PathBuf>() {
            ValueType::Path
        } else if value_type == TypeId::of::<(String, PathBuf)>() {
            ValueType::NamedPath
        } else if choices.is_empty() {
            ValueType::Text
        } else {
            ValueType::OneOf(
                choices.iter().flat_map(|choice| choice.get_name_and_aliases()).map(String::from).collect(),
            )
        };

        Flag {
            long: arg.get_long().unwrap_or_default().into(),
            id: arg.get_id().to_string(),
            aliases: arg.get_all_aliases().into_iter().flatten().map(String::from).collect(),
            value,
            value_names: arg.get_value_names().into_iter().flatten().map(ToString::to_string).collect(),
            is_repeatable: matches!(arg.get_action(), ArgAction::Append),
            delimiter: arg.get_value_delimiter(),
            defaults: arg.get_default_values().iter().map(|value| value.to_string_lossy().into()).collect(),
            env: arg.get_env().map(|name| name.to_string_lossy().into()),
            help: arg.get_help().map(ToString::to_string).unwrap_or_default(),
        }
    }

    fn to_arg(&'static self) -> Arg {
        let arg = Arg::new(self.id.as_str())
            .long(self.long.as_str())
            .aliases(self.aliases.iter().map(String::as_str))
            .env(self.env.as_deref())
            .help(&self.help);

        let arg = match &self.value {
            ValueType::None => return arg.action(ArgAction::SetTrue),
            ValueType::Text => arg,
            ValueType::Path => arg.value_parser(clap::value_parser!(PathBuf)),
            ValueType::NamedPath => arg.value_parser(named_path),
            ValueType::OneOf(choices) => {
                arg.value_parser(PossibleValuesParser::new(choices.iter().map(String::as_str)))
            }
        };
        arg.action(if self.is_repeatable { ArgAction::Append } else { ArgAction::Set })
            .value_names(self.value_names.iter().map(String::as_str))
            .value_delimiter(self.delimiter)
            .default_values(self.defaults.iter().map(String::as_str))
    }
}

fn named_path(text: &str) -> Result<(String, PathBuf), &'static str> {
    let (name, path) = text.split_once('=').ok_or("expected NAME=FILE")?;
    Ok((name.into(), path.into()))
}

/// Returns the content of `outline.jsonl`.
pub fn generate(service: ServiceFlags) -> anyhow::Result<String> {
    let mut text = String::new();
    for role in Role::ALL {
        for arg in service.command(role).get_arguments() {
            text += &skiff_json::to_string(&(role, Flag::of(arg)))?;
            text.push('\n');
        }
    }
    Ok(text)
}
