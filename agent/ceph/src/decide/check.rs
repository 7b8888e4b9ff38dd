//! Decides when a volume's file system is checked, and how often a node tries that.

use super::attach::Contents;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The key of an image's metadata that holds a [`Mark`]. It outlives the node that has seen the errors.
pub const MARK: &str = "skiff.check";
pub const NEEDED: &str = "needed";
/// Only an administrator sets this.
pub const FORCE: &str = "force";
const FAILED: &str = "failed";

const CHECKS_MAX: usize = 3;
pub const CHECKS_PERIOD: Duration = Duration::from_secs(3600);

/// What a node remembers about its volumes, by image.
#[derive(Default)]
pub struct Repairs {
    pub checks: BTreeMap<String, Vec<Instant>>,
    pub problems: BTreeMap<String, Problem>,
}

pub struct Problem {
    pub message: String,
    pub until: Instant,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Mark {
    Absent,
    /// The file system has turned read-only or failed to mount, or its check was interrupted.
    Needed,
    Force,
    /// With e2fsck's output. Another check would fail in the same way.
    Failed(String),
}

impl Mark {
    /// A clone inherits its parent's present mark, even if its snapshot is older than the damage.
    pub fn parse(value: Option<&str>, image: &str) -> Mark {
        let Some(value) = value else { return Mark::Absent };

        match value.splitn(3, ' ').collect::<Vec<_>>()[..] {
            [FORCE] => Mark::Force,
            [FAILED, failed, output] if failed == image => Mark::Failed(output.into()),
            _ => Mark::Needed,
        }
    }

    pub fn failure(image: &str, output: &str) -> String {
        format!("{FAILED} {image} {output}")
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Repair {
    /// Only the repairs that lose no data.
    Safe,
    Forced,
}

/// The check that must precede a mount.
pub fn repair(mark: &Mark, contents: Contents) -> Option<Repair> {
    match (mark, contents) {
        (_, Contents::NeverFormatted | Contents::Blank) => None,
        (Mark::Absent, Contents::FileSystem { has_errors: false, .. }) => None,
        (Mark::Force, _) => Some(Repair::Forced),
        _ => Some(Repair::Safe),
    }
}

/// Whether checks have stopped helping, so that another restart of the volume's pods would be a loop.
pub fn is_exhausted(checks: &[Instant], now: Instant) -> bool {
    checks.iter().filter(|check| now.duration_since(**check) < CHECKS_PERIOD).count() >= CHECKS_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_holds_only_for_its_own_image() {
        let failure = Mark::failure("parent", "bad root inode");
        for (value, image, expected) in [
            (None, "parent", Mark::Absent),
            (Some(FORCE), "parent", Mark::Force),
            (Some("forse"), "parent", Mark::Needed),
            (Some(&*failure), "parent", Mark::Failed("bad root inode".into())),
            (Some(&*failure), "clone", Mark::Needed),
        ] {
            assert_eq!(Mark::parse(value, image), expected, "{value:?} of {image}");
        }
    }

    #[test]
    fn only_an_administrator_permits_repairs_that_lose_data() {
        let file_system = |has_errors| Contents::FileSystem { bytes: 1, has_errors };
        for (mark, contents, expected) in [
            (Mark::Absent, file_system(false), None),
            (Mark::Absent, file_system(true), Some(Repair::Safe)),
            (Mark::Absent, Contents::Unrecognized, Some(Repair::Safe)),
            (Mark::Needed, file_system(false), Some(Repair::Safe)),
            (Mark::Needed, Contents::Blank, None),
            (Mark::Force, Contents::Unrecognized, Some(Repair::Forced)),
        ] {
            assert_eq!(repair(&mark, contents), expected, "{mark:?}, {contents:?}");
        }
    }

    #[test]
    fn three_checks_in_an_hour_end_the_restarts() {
        let start = Instant::now();
        let at = |minutes: u64| start + Duration::from_secs(60 * minutes);
        for (checks, now, expected) in [(vec![0, 1], 2, false), (vec![0, 1, 2], 59, true), (vec![0, 1, 2], 60, false)] {
            assert_eq!(is_exhausted(&Vec::from_iter(checks.into_iter().map(at)), at(now)), expected, "at {now}");
        }
    }
}
