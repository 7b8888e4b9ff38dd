//! CEL semver library, with semver.org ordering: `semver('1.2.3')`.

use super::{function_error, opaque_type};
use cel::common::types::{CelBool, CelInt, CelString};
use cel::{DeclarationError, Env, ExecutionError, add_member_overload, add_overload};
use std::cmp::Ordering;

/// Major, minor, patch and pre-release identifiers. Build metadata is ignored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Version {
    numbers: [u64; 3],
    pre_release: Vec<Identifier>,
}

/// Numeric identifiers sort before alphanumeric ones.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Identifier {
    Number(u64),
    Word(String),
}

opaque_type!(Semver(Version) = "kubernetes.Semver");

impl Version {
    fn order(&self, other: &Version) -> Ordering {
        let is_released = |version: &Version| version.pre_release.is_empty();
        self.numbers
            .cmp(&other.numbers)
            .then_with(|| is_released(self).cmp(&is_released(other)))
            .then_with(|| self.pre_release.cmp(&other.pre_release))
    }

    fn parse(text: &str) -> Result<Version, String> {
        let (text, build) = text.split_once('+').map_or((text, None), |(text, build)| (text, Some(build)));
        let (numbers, pre_release) =
            text.split_once('-').map_or((text, None), |(text, pre_release)| (text, Some(pre_release)));
        let parts: Vec<&str> = numbers.split('.').collect();
        let [major, minor, patch] = parts[..] else { return Err("No Major.Minor.Patch elements found".into()) };

        let is_word =
            |word: &&str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        if let Some(invalid) = build.into_iter().flat_map(|build| build.split('.')).find(|word| !is_word(word)) {
            return Err(format!("the build identifier {invalid:?} needs letters, digits or hyphens, and nothing else"));
        }

        let identifier = |word: &str| match word.bytes().all(|byte| byte.is_ascii_digit()) {
            true if !word.is_empty() => number(word).map(Identifier::Number),
            _ if is_word(&word) => Ok(Identifier::Word(word.to_string())),
            _ => Err(format!("the pre-release identifier {word:?} needs letters, digits or hyphens, and nothing else")),
        };
        let pre_release = pre_release
            .into_iter()
            .flat_map(|pre_release| pre_release.split('.'))
            .map(identifier)
            .collect::<Result<_, _>>()?;

        Ok(Version { numbers: [number(major)?, number(minor)?, number(patch)?], pre_release })
    }

    /// Also accepts a `v` prefix, missing components and leading zeros.
    fn parse_tolerantly(text: &str) -> Result<Version, String> {
        let text = text.strip_prefix('v').unwrap_or(text);
        let mut parts: Vec<String> = text.splitn(3, '.').map(strip_leading_zeros).collect();
        if parts.len() < 3 && parts.last().is_some_and(|last| last.contains(['+', '-'])) {
            return Err("a version with a pre-release or build part needs all three numbers".into());
        }
        parts.resize(3, "0".into());
        Version::parse(&parts.join("."))
    }
}

/// Parses a string to the value that `semver()` returns.
pub(in crate::cel) fn version(text: &str) -> Option<crate::cel::BoxedVal> {
    Some(Box::new(Semver(Version::parse(text).ok()?)))
}

fn number(text: &str) -> Result<u64, String> {
    if text.len() > 1 && text.starts_with('0') {
        return Err(format!("Version elements must not contain leading zeroes {text:?}"));
    }
    let is_numeric = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    is_numeric
        .then(|| text.parse().ok())
        .flatten()
        .ok_or_else(|| format!("Invalid character(s) found in version number {text:?}"))
}

fn strip_leading_zeros(part: &str) -> String {
    let rest = part.trim_start_matches('0');
    let is_number = rest.starts_with(|character: char| character.is_ascii_digit());
    if part.len() < 2 {
        part.into()
    } else if is_number {
        rest.into()
    } else {
        format!("0{rest}")
    }
}

pub(super) fn declare(env: &mut Env) -> Result<(), DeclarationError> {
    fn read(text: &CelString<'_>, tolerant: bool) -> Result<Semver, String> {
        let parsed = if tolerant { Version::parse_tolerantly(text.inner()) } else { Version::parse(text.inner()) };
        parsed.map(Semver)
    }

    fn semver(text: &CelString<'_>) -> Result<Semver, ExecutionError> {
        read(text, false).map_err(|error| function_error("semver", error))
    }

    fn semver_of(text: &CelString<'_>, tolerant: &CelBool) -> Result<Semver, ExecutionError> {
        read(text, *tolerant.inner()).map_err(|error| function_error("semver", error))
    }

    fn is_semver(text: &CelString<'_>) -> CelBool {
        read(text, false).is_ok().into()
    }

    fn is_semver_of(text: &CelString<'_>, tolerant: &CelBool) -> CelBool {
        read(text, *tolerant.inner()).is_ok().into()
    }

    add_overload!(env, fn semver: (CelString) -> Result<Semver>)?;
    add_overload!(env, fn semver_of: (CelString, CelBool) -> Result<Semver>, name = "semver")?;
    add_overload!(env, fn is_semver: (CelString) -> CelBool)?;
    add_overload!(env, fn is_semver_of: (CelString, CelBool) -> CelBool, name = "isSemver")?;
    declare_members(env)
}

fn declare_members(env: &mut Env) -> Result<(), DeclarationError> {
    fn part(version: &Semver, index: usize) -> CelInt {
        CelInt::from(i64::try_from(version.0.numbers[index]).unwrap_or(i64::MAX))
    }

    fn major(version: &Semver) -> CelInt {
        part(version, 0)
    }

    fn minor(version: &Semver) -> CelInt {
        part(version, 1)
    }

    fn patch(version: &Semver) -> CelInt {
        part(version, 2)
    }

    fn compare_to(left: &Semver, right: &Semver) -> CelInt {
        CelInt::from(left.0.order(&right.0) as i64)
    }

    fn is_greater_than(left: &Semver, right: &Semver) -> CelBool {
        left.0.order(&right.0).is_gt().into()
    }

    fn is_less_than(left: &Semver, right: &Semver) -> CelBool {
        left.0.order(&right.0).is_lt().into()
    }

    add_member_overload!(env, fn major: (Semver) -> CelInt)?;
    add_member_overload!(env, fn minor: (Semver) -> CelInt)?;
    add_member_overload!(env, fn patch: (Semver) -> CelInt)?;
    add_member_overload!(env, fn compare_to: (Semver, Semver) -> CelInt)?;
    add_member_overload!(env, fn is_greater_than: (Semver, Semver) -> CelBool)?;
    add_member_overload!(env, fn is_less_than: (Semver, Semver) -> CelBool)
}
