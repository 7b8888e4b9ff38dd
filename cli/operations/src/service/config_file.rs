//! The configuration file of `skiff server` and `skiff agent`, which has one YAML key for each flag.
//!
//! The file's values are appended to the command line as flags, so that both have the same parser, defaults and
//! checks. A flag or environment variable that is already set replaces its key.

use anyhow::{Context as _, bail, ensure};
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};
use skiff_json::{Map, Value};
use skiff_types::invisible::find_false_space;
use std::any::TypeId;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

pub const DEFAULT_PATH: &str = "/etc/skiff/config.yaml";
/// The commands that read a configuration file.
const COMMANDS: [&str; 2] = ["server", "agent"];

/// Values by the long name of their flag.
pub type Keys = Map;

#[derive(clap::Args, Debug)]
pub struct ConfigArgs {
    /// YAML file with a key for each flag; flags and environment variables take precedence [default:
    /// /etc/skiff/config.yaml, if it exists]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

/// Returns the command line with the configuration file's values appended, if its command reads such a file.
pub fn complete(root: &Command, mut arguments: Vec<OsString>) -> anyhow::Result<Vec<OsString>> {
    if arguments.get(1).is_some_and(|name| name == "node-shutdown") {
        arguments.extend(shutdown_data_dir(&arguments));
    }
    if !arguments.get(1).is_some_and(|name| COMMANDS.iter().any(|command| name == command)) {
        return Ok(arguments);
    }

    // `--help` and syntax errors are left to the final parse. A required flag may still come from the file.
    let lenient = root.clone().mut_subcommands(|command| command.mut_args(|arg| arg.required(false)));
    let matches = match lenient.clone().try_get_matches_from(&arguments) {
        Err(error) if error.kind() == ErrorKind::MissingRequiredArgument => {
            lenient.ignore_errors(true).try_get_matches_from(&arguments).ok()
        }
        matches => matches.ok(),
    };
    let Some((name, matches)) = matches.as_ref().and_then(ArgMatches::subcommand) else { return Ok(arguments) };

    let explicit_path = matches.get_one::<PathBuf>("config");
    let path = explicit_path.map_or(Path::new(DEFAULT_PATH), PathBuf::as_path);
    let bytes = match std::fs::read(path) {
        Err(error) if explicit_path.is_none() && error.kind() == std::io::ErrorKind::NotFound => return Ok(arguments),
        read => read.with_context(|| format!("reading the configuration file {}", path.display()))?,
    };

    let flags = flags(root, name, &bytes, matches).with_context(|| path.display().to_string())?;
    arguments.extend(flags.into_iter().map(Into::into));
    Ok(arguments)
}

/// The file's `--data-dir` for `skiff node-shutdown`, so that its unit needs no setting of its own.
fn shutdown_data_dir(arguments: &[OsString]) -> Option<OsString> {
    if arguments.iter().any(|argument| argument.as_encoded_bytes().starts_with(b"--data-dir")) {
        return None;
    }
    let keys = parse(&std::fs::read(DEFAULT_PATH).ok()?).ok()?.1;
    Some(format!("--data-dir={}", keys.get("data-dir")?.as_str()?).into())
}

/// Returns a file's text and its keys, which are not checked.
pub fn parse(file: &[u8]) -> anyhow::Result<(&str, Keys)> {
    let text = std::str::from_utf8(file).ok().context("the file is not UTF-8; save it in that encoding")?;
    let text = text.trim_start_matches('\u{feff}');
    let keys: Option<Keys> = serde_yaml::from_str(text).map_err(|error| match find_false_space(text) {
        Some(false_space) => anyhow::anyhow!("line {}: {false_space}", false_space.line),
        None => anyhow::anyhow!("expected lines such as `data-dir: /srv/skiff`: {}", first_line(&error)),
    })?;
    Ok((text, keys.unwrap_or_default()))
}

/// Converts the flags of `command` that were typed or set by a variable to keys. Paths become absolute.
pub fn keys(command: &Command, matches: &ArgMatches) -> anyhow::Result<Keys> {
    let mut keys = Keys::new();
    for arg in command.get_arguments() {
        let id = arg.get_id().as_str();
        let key = arg.get_long().unwrap_or_default();
        if matches.value_source(id).is_none_or(|source| source == ValueSource::DefaultValue) {
            continue;
        }

        let values = matches.get_raw(id).into_iter().flatten().map(|value| portable(arg, value).map(Value::String));
        let mut values = values.collect::<anyhow::Result<Vec<_>>>().with_context(|| format!("--{key}"))?;
        let value = match arg.get_action() {
            ArgAction::Append => values.into(),
            action if action.takes_values() => values.pop().unwrap_or_default(),
            _ => true.into(),
        };
        keys.insert(key.into(), value);
    }
    Ok(keys)
}

/// A flag's value that means the same in any working directory.
fn portable(arg: &Arg, value: &OsStr) -> anyhow::Result<String> {
    let utf8 = |text: &OsStr| text.to_str().map(String::from).context("the value is not UTF-8");
    let value = utf8(value)?;
    let value_type = arg.get_value_parser().type_id();
    let absolute = |path: &str| utf8(std::path::absolute(path)?.as_os_str());
    match value.split_once('=') {
        // `-` is standard output.
        _ if value_type == TypeId::of::<PathBuf>() && value != "-" => absolute(&value),
        Some((name, path)) if value_type == TypeId::of::<(String, PathBuf)>() => {
            Ok(format!("{name}={}", absolute(path)?))
        }
        _ => Ok(value),
    }
}

/// A key's values as on the command line.
pub fn texts(value: &Value) -> Vec<String> {
    match value {
        Value::Array(items) => items.iter().flat_map(texts).collect(),
        Value::String(text) => vec![text.clone()],
        other => vec![other.to_string()],
    }
}

/// Converts a file to flags of the command `name`, without those that `matches` already has.
pub fn flags(root: &Command, name: &str, file: &[u8], matches: &ArgMatches) -> anyhow::Result<Vec<String>> {
    let (text, keys) = parse(file)?;

    let mut flags = Vec::new();
    for (key, value) in &keys {
        let converted = find(root, name, key).and_then(|arg| {
            ensure!(has_exact_numbers(value, text), "YAML reads this value as the number {value}; put it in quotes");
            Ok((arg, convert(root, name, arg, value)?))
        });
        let (arg, values) = converted.with_context(|| match line_of(text, key) {
            Some(line) => format!("line {line}: {key}"),
            None => key.clone(),
        })?;
        if matches.value_source(arg.get_id().as_str()).is_none_or(|source| source == ValueSource::DefaultValue) {
            flags.extend(values);
        }
    }
    Ok(flags)
}

/// The flag that a key names. The error suggests the nearest valid key.
fn find<'c>(root: &'c Command, name: &str, key: &str) -> anyhow::Result<&'c Arg> {
    let args = |name: &str| {
        root.find_subcommand(name).into_iter().flat_map(Command::get_arguments).filter(|arg| arg.get_id() != "config")
    };
    let is_named =
        |arg: &&Arg| arg.get_long() == Some(key) || arg.get_all_aliases().is_some_and(|aliases| aliases.contains(&key));
    if let Some(arg) = args(name).find(is_named) {
        return Ok(arg);
    }

    if let Some(other) = COMMANDS.into_iter().find(|other| args(other).any(|arg| is_named(&arg))) {
        bail!("this key is for `skiff {other}`, not for `skiff {name}`; remove it, or use another file with --config");
    }
    let visible = args(name).filter(|arg| !arg.is_hide_set()).filter_map(Arg::get_long);
    let nearest = visible.min_by_key(|long| strsim::damerau_levenshtein(&key.to_lowercase(), long));
    bail!("unknown key; the nearest valid one is `{}`", nearest.unwrap_or_default())
}

/// The flags that stand for one key's value, each checked with the flag's parser.
fn convert(root: &Command, name: &str, arg: &Arg, value: &Value) -> anyhow::Result<Vec<String>> {
    let flag = format!("--{}", arg.get_long().unwrap_or_default());
    let is_list = matches!(arg.get_action(), ArgAction::Append);
    let values = match value {
        Value::Null => bail!("the value is missing; give one, or remove the key"),
        Value::Bool(is_enabled) if !arg.get_action().takes_values() => {
            return Ok(is_enabled.then_some(flag).into_iter().collect());
        }
        _ if !arg.get_action().takes_values() => bail!("expected true or false"),
        // An empty value overrides a default.
        Value::Array(items) if is_list && items.is_empty() && !arg.get_default_values().is_empty() => {
            vec![String::new()]
        }
        Value::Array(items) if is_list => items.iter().map(scalar).collect::<Result<_, _>>()?,
        // Flags such as `--cluster-cidr` take their list as one value.
        Value::Array(items) if COMMA_LISTS.contains(&arg.get_id().as_str()) => {
            vec![items.iter().map(scalar).collect::<Result<Vec<_>, _>>()?.join(",")]
        }
        single => vec![scalar(single)?],
    };

    let flags: Vec<_> = values.iter().map(|value| format!("{flag}={value}")).collect();
    if let Err(error) =
        root.clone().try_get_matches_from(["skiff", name].into_iter().chain(flags.iter().map(String::as_str)))
    {
        // Other errors concern flags that the file or the command line may give elsewhere.
        let is_invalid_value = matches!(error.kind(), ErrorKind::ValueValidation | ErrorKind::InvalidValue);
        let message = error.to_string();
        let message = message.trim_start_matches("error: ").split("\n\n").next().unwrap_or_default();
        ensure!(!is_invalid_value, "{}", message.split_whitespace().collect::<Vec<_>>().join(" "));
    }
    Ok(flags)
}

/// Flags that are given once, with a comma-separated list.
pub const COMMA_LISTS: [&str; 6] =
    ["cluster_cidr", "service_cidr", "eviction_hard", "eviction_soft", "eviction_soft_grace_period", "system_reserved"];

fn scalar(value: &Value) -> anyhow::Result<String> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Number(number) => Ok(number.to_string()),
        Value::Bool(_) => bail!("YAML reads this value as true or false; put it in quotes"),
        _ => bail!("expected a value as on the command line, such as `key=value`, not a nested list or map"),
    }
}

/// Whether the file spells each number as it was parsed. YAML turns a name such as `1.10` or `007` into another text.
fn has_exact_numbers(value: &Value, text: &str) -> bool {
    let mut words = text.split(|character: char| character.is_whitespace() || ",:[]{}".contains(character));
    match value {
        Value::Number(number) => words.any(|word| word == number.to_string()),
        Value::Array(items) => items.iter().all(|item| has_exact_numbers(item, text)),
        _ => true,
    }
}

/// The number of the line that starts with a key. `None` in a file that is written as one flow mapping.
pub fn line_of(text: &str, key: &str) -> Option<usize> {
    let has_key =
        |line: &str| line.split_once(':').is_some_and(|(first, _)| first.trim().trim_matches(['"', '\'']) == key);
    text.lines().position(has_key).map(|index| index + 1)
}

/// A YAML error without the excerpt of the file that follows it, which could show a token.
pub fn first_line(error: &impl ToString) -> String {
    error.to_string().split(['\n', ';']).next().unwrap_or_default().trim_start_matches("error: ").to_owned()
}
