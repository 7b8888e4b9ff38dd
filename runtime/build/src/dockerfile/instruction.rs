//! Parses Dockerfile instructions, before variable expansion.
//!
//! Texts that are subject to expansion retain their quotes and escapes, which [`crate::expand`] removes. Unsupported
//! syntax is rejected here by name.

use super::duration;
use super::lines::{HereDocument, Line};
use super::words::{first, flags, json, split, unquoted};
use crate::error::{Error, Result, SourceLine};
use std::time::Duration;

/// An instruction and its location.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Instruction {
    /// The line at which it starts.
    pub place: SourceLine,
    /// The source text on one line, for the history and progress output.
    pub text: String,
    /// The parsed instruction.
    pub kind: Kind,
}

/// The instructions of the Dockerfile reference.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    /// Starts a stage.
    From {
        image: String,
        platform: Option<String>,
        name: Option<String>,
    },
    /// Names with their defaults.
    Arg(Vec<(String, Option<String>)>),
    Env(Vec<(String, String)>),
    Label(Vec<(String, String)>),
    Run(Run),
    Copy(Copy),
    Cmd(Command),
    Entrypoint(Command),
    Shell(Vec<String>),
    Workdir(String),
    User(String),
    StopSignal(String),
    Maintainer(String),
    Expose(Vec<String>),
    Volume(Vec<String>),
    /// `None` disables the base image's health check.
    Healthcheck(Option<Healthcheck>),
    /// A trigger for builds that use this image as a base.
    OnBuild(String),
}

/// A command in shell form or exec form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// A line for the shell.
    Shell(String),
    /// Program and arguments.
    Exec(Vec<String>),
}

/// `RUN`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Run {
    pub command: Command,
    /// Mount options such as `type=cache,target=/x`.
    pub mounts: Vec<String>,
    /// The step has only a loopback interface.
    pub no_network: bool,
    pub documents: Vec<HereDocument>,
}

/// `COPY` and `ADD`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Copy {
    /// Set for `ADD`, which downloads URLs and unpacks archives.
    pub add: bool,
    pub sources: Vec<String>,
    pub documents: Vec<HereDocument>,
    pub target: String,
    /// A stage or image to use instead of the context.
    pub from: Option<String>,
    pub chown: Option<String>,
    pub chmod: Option<String>,
    pub exclude: Vec<String>,
    pub parents: bool,
    pub link: bool,
    pub checksum: Option<String>,
    /// Whether to unpack archives; with `None`, it depends on their source.
    pub unpack: Option<bool>,
}

/// A Docker-style health check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Healthcheck {
    pub command: Command,
    pub interval: Option<Duration>,
    pub timeout: Option<Duration>,
    pub start_period: Option<Duration>,
    pub start_interval: Option<Duration>,
    pub retries: Option<u32>,
}

/// All instruction names, for error messages.
const INSTRUCTION_NAMES: &str = "ADD, ARG, CMD, COPY, ENTRYPOINT, ENV, EXPOSE, FROM, HEALTHCHECK, LABEL, MAINTAINER, ONBUILD, RUN, SHELL, STOPSIGNAL, USER, VOLUME, WORKDIR";

/// Parses one logical line.
pub fn read(line: Line, escape: char) -> Result<Instruction> {
    let place = line.place.clone();
    let text = line.text.trim_end().to_owned();
    let kind = kind(&text, line.documents, escape).map_err(|message| Error::new(message).at(&place))?;
    Ok(Instruction { place, text, kind })
}

type ParseResult<T> = std::result::Result<T, String>;

fn kind(text: &str, documents: Vec<HereDocument>, escape: char) -> ParseResult<Kind> {
    let (word, rest) = first(text);
    let name = word.to_ascii_uppercase();
    if rest.is_empty() && INSTRUCTION_NAMES.split(", ").any(|keyword| keyword == name) {
        return Err(format!("{name} needs at least one argument"));
    }

    let verbatim = || Ok(rest.to_owned());
    match name.as_str() {
        "FROM" => from(rest, escape),
        "ARG" => split(rest, escape).into_iter().map(argument).collect::<ParseResult<_>>().map(Kind::Arg),
        "ENV" => parse_pairs(&name, rest, escape).map(Kind::Env),
        "LABEL" => parse_pairs(&name, rest, escape).map(Kind::Label),
        "RUN" => run(rest, documents, escape).map(Kind::Run),
        "COPY" | "ADD" => copy(rest, documents, escape, name == "ADD").map(Kind::Copy),
        "CMD" => command(rest).map(Kind::Cmd),
        "ENTRYPOINT" => command(rest).map(Kind::Entrypoint),
        "SHELL" => match json(rest) {
            Some(Ok(words)) if !words.is_empty() => Ok(Kind::Shell(words)),
            _ => Err("SHELL has the JSON form only: SHELL [\"/bin/bash\", \"-c\"]".into()),
        },
        "WORKDIR" => verbatim().map(Kind::Workdir),
        "USER" => verbatim().map(Kind::User),
        "STOPSIGNAL" => verbatim().map(Kind::StopSignal),
        "MAINTAINER" => verbatim().map(Kind::Maintainer),
        "EXPOSE" => Ok(Kind::Expose(split(rest, escape))),
        "VOLUME" => json(rest).unwrap_or_else(|| Ok(split(rest, escape))).map(Kind::Volume),
        "HEALTHCHECK" => parse_healthcheck(rest, escape).map(Kind::Healthcheck),
        "ONBUILD" => parse_trigger(rest, documents, escape),
        _ => Err(format!("there is no instruction {word}; there are {INSTRUCTION_NAMES}")),
    }
}

fn from(rest: &str, escape: char) -> ParseResult<Kind> {
    let (flags, rest) = flags(rest, escape);
    let mut platform = None;
    for (name, value) in flags {
        match (name.as_str(), value) {
            ("platform", Some(value)) => platform = Some(value),
            _ => return Err(unknown_flag("FROM", &name, "--platform")),
        }
    }

    let words = split(rest, escape);
    let name = match words.as_slice() {
        [_] => None,
        [_, word, name] if word.eq_ignore_ascii_case("as") => Some(stage_name(name)?),
        _ => return Err("FROM takes an image, and perhaps a name: FROM IMAGE AS NAME".into()),
    };
    Ok(Kind::From { image: words[0].clone(), platform, name })
}

fn stage_name(name: &str) -> ParseResult<String> {
    let name = name.to_ascii_lowercase();
    let is_valid = name.starts_with(|character: char| character.is_ascii_lowercase())
        && name
            .chars()
            .all(|character| character.is_ascii_lowercase() || character.is_ascii_digit() || "-_.".contains(character));

    if is_valid {
        return Ok(name);
    }
    Err(format!(
        "{name:?} cannot be the name of a stage: it must start with a letter and have only letters, digits and - _ ."
    ))
}

fn argument(word: String) -> ParseResult<(String, Option<String>)> {
    let (name, default) = match word.split_once('=') {
        Some((name, default)) => (name.to_owned(), Some(default.to_owned())),
        None => (word, None),
    };
    if name.is_empty() {
        Err("ARG has a value without a name: write ARG NAME=VALUE".into())
    } else {
        Ok((name, default))
    }
}

/// Parses `name=value name=value`, or the legacy `name value with spaces`.
fn parse_pairs(instruction: &str, rest: &str, escape: char) -> ParseResult<Vec<(String, String)>> {
    let words = split(rest, escape);
    if !words[0].contains('=') {
        let (name, value) = first(rest);
        if value.is_empty() {
            return Err(format!("{instruction} {name} has no value: write {instruction} {name}=VALUE"));
        }
        return Ok(vec![(name.to_owned(), value.to_owned())]);
    }

    let pair = |word: &String| match word.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err(format!("{word:?} is not NAME=VALUE; put a value with spaces in quotes")),
    };
    words.iter().map(pair).collect()
}

fn command(rest: &str) -> ParseResult<Command> {
    Ok(json(rest).transpose()?.map_or_else(|| Command::Shell(rest.to_owned()), Command::Exec))
}

fn run(rest: &str, documents: Vec<HereDocument>, escape: char) -> ParseResult<Run> {
    let (flags, rest) = flags(rest, escape);
    let mut run = Run { command: command(rest)?, mounts: Vec::new(), no_network: false, documents };
    for (name, value) in flags {
        let value = value.map(|value| if name == "mount" { value } else { unquoted(&value) });
        match (name.as_str(), value.as_deref()) {
            ("mount", Some(value)) => run.mounts.push(value.to_owned()),
            ("network", Some("none")) => run.no_network = true,
            // Steps use the host network by default, to download packages.
            ("network", Some("host" | "default")) | ("security", Some("sandbox")) => {}
            ("network", value) => {
                return Err(format!("--network={} must be one of default, host, none", value.unwrap_or_default()));
            }
            ("security" | "device", _) => {
                return Err(format!("--{name} is not supported: a step gets no more privileges than a container"));
            }
            _ => return Err(unknown_flag("RUN", &name, "--mount, --network")),
        }
    }

    match &run.command {
        Command::Exec(words) if words.is_empty() => Err("RUN has no program".into()),
        Command::Exec(_) if !run.documents.is_empty() => Err("a here-document needs the shell form of RUN".into()),
        Command::Shell(line) if line.is_empty() => Err("RUN has flags, but no command".into()),
        _ => Ok(run),
    }
}

fn copy(rest: &str, documents: Vec<HereDocument>, escape: char, is_add: bool) -> ParseResult<Copy> {
    let instruction = if is_add { "ADD" } else { "COPY" };
    let (flags, rest) = flags(rest, escape);
    let mut copy = Copy { add: is_add, documents, ..Copy::default() };

    for (name, value) in flags {
        let as_bool = || parse_bool(&name, value.as_deref());
        match (name.as_str(), value.clone()) {
            ("chown", Some(value)) => copy.chown = Some(value),
            ("chmod", Some(value)) => copy.chmod = Some(value),
            ("exclude", Some(value)) => copy.exclude.push(value),
            ("link", _) => copy.link = as_bool()?,
            ("from", Some(value)) if !is_add => copy.from = Some(unquoted(&value)).filter(|name| !name.is_empty()),
            ("parents", _) if !is_add => copy.parents = as_bool()?,
            ("checksum", Some(value)) if is_add => copy.checksum = Some(value),
            ("unpack", _) if is_add => copy.unpack = Some(as_bool()?),
            ("keep-git-dir", _) if is_add => {
                return Err("--keep-git-dir is not supported: ADD fetches no repositories".into());
            }
            _ if is_add => {
                return Err(unknown_flag("ADD", &name, "--chown, --chmod, --checksum, --exclude, --link, --unpack"));
            }
            _ => return Err(unknown_flag("COPY", &name, "--from, --chown, --chmod, --exclude, --link, --parents")),
        }
    }

    let mut words = json(rest).unwrap_or_else(|| Ok(split(rest, escape)))?;
    copy.target = words.pop().unwrap_or_default();
    // Here-document markers appear among the sources.
    copy.sources = words.into_iter().filter(|word| copy.documents.is_empty() || !word.starts_with("<<")).collect();
    if copy.sources.is_empty() && copy.documents.is_empty() {
        return Err(format!("{instruction} needs a source and a target: {instruction} SOURCE TARGET"));
    }
    Ok(copy)
}

fn parse_healthcheck(rest: &str, escape: char) -> ParseResult<Option<Healthcheck>> {
    let (flags, rest) = flags(rest, escape);
    let (word, line) = first(rest);
    if word.eq_ignore_ascii_case("none") && line.is_empty() && flags.is_empty() {
        return Ok(None);
    }
    if !word.eq_ignore_ascii_case("cmd") || line.is_empty() {
        return Err("HEALTHCHECK requires NONE, or CMD and a command".into());
    }

    let mut check = Healthcheck {
        command: command(line)?,
        interval: None,
        timeout: None,
        start_period: None,
        start_interval: None,
        retries: None,
    };
    for (name, value) in flags {
        let value = unquoted(&value.unwrap_or_default());
        let parse_duration = || {
            duration::read(&value)
                .ok_or_else(|| format!("--{name}={value} is not a duration of at least 1ms, such as 30s or 1m30s"))
        };
        match name.as_str() {
            "interval" => check.interval = Some(parse_duration()?),
            "timeout" => check.timeout = Some(parse_duration()?),
            "start-period" => check.start_period = Some(parse_duration()?),
            "start-interval" => check.start_interval = Some(parse_duration()?),
            "retries" => check.retries = Some(value.parse().map_err(|_| format!("--retries={value} is not a number"))?),
            _ => {
                return Err(unknown_flag(
                    "HEALTHCHECK",
                    &name,
                    "--interval, --timeout, --start-period, --start-interval, --retries",
                ));
            }
        }
    }

    Ok(Some(check))
}

fn parse_trigger(rest: &str, documents: Vec<HereDocument>, escape: char) -> ParseResult<Kind> {
    let name = first(rest).0.to_ascii_uppercase();
    if ["ONBUILD", "FROM", "MAINTAINER"].contains(&name.as_str()) {
        return Err(format!("ONBUILD {name} is not allowed: {name} cannot be deferred to another build"));
    }
    // Validate the trigger now instead of in downstream builds.
    kind(rest, documents.clone(), escape)?;
    let bodies = documents.iter().map(|document| format!("\n{}{}", document.text, document.name));
    Ok(Kind::OnBuild(std::iter::once(rest.to_owned()).chain(bodies).collect()))
}

fn parse_bool(name: &str, value: Option<&str>) -> ParseResult<bool> {
    match value.map(|value| unquoted(value).to_ascii_lowercase()).as_deref() {
        None | Some("true" | "1") => Ok(true),
        Some("false" | "0") => Ok(false),
        Some(other) => Err(format!("--{name}={other} is neither true nor false")),
    }
}

fn unknown_flag(instruction: &str, flag: &str, supported: &str) -> String {
    format!("{instruction} has no flag --{flag} of that form; there are {supported}")
}

#[cfg(test)]
mod tests;
