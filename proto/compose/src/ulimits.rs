//! The resource limits that a pod requests for its processes, and which of them are privileges.
//!
//! Pod Security knows no such limits, but governs capabilities, and a pod's spec cannot gain one later. A limit above
//! its ceiling therefore applies only to a container that is privileged or adds [`CAPABILITY`]. The container may drop
//! that capability again.

use std::fmt;

/// Pod annotation with `CONTAINER=NAME:SOFT:HARD[;NAME:SOFT:HARD]...` pairs, where -1 is no limit.
pub const ULIMITS: &str = "skiff.dev/ulimits";
/// Node annotation of an agent that implements [`ULIMITS`].
pub const APPLIES_ULIMITS: &str = "skiff.dev/applies-ulimits";
pub const CAPABILITY: &str = "SYS_RESOURCE";
pub const UNLIMITED: u64 = u64::MAX;
/// The kernel's default for `fs.nr_open`, which no capability lifts.
pub const OPEN_FILES_MAX: u64 = 1 << 20;

/// In the order of their numbers on Linux, and so of the lines of `/proc/PID/limits`.
#[rustfmt::skip]
pub const NAMES: [&str; 16] = [
    "cpu", "fsize", "data", "stack", "core", "rss", "nproc", "nofile", "memlock", "as", "locks", "sigpending",
    "msgqueue", "nice", "rtprio", "rttime",
];

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Ulimit {
    pub name: &'static str,
    pub soft: u64,
    pub hard: u64,
}

pub fn parse_amount(text: &str) -> Option<u64> {
    if text == "-1" { Some(UNLIMITED) } else { text.parse().ok() }
}

impl Ulimit {
    /// The limit of this name in a container's part of the annotation.
    pub fn find(list: &str, name: &'static str) -> Option<Ulimit> {
        let amounts = list.split(';').find_map(|entry| entry.strip_prefix(name)?.strip_prefix(':'))?;
        let (soft, hard) = amounts.split_once(':')?;
        let hard = parse_amount(hard)?;
        Some(Ulimit { name, soft: parse_amount(soft)?.min(hard), hard })
    }

    /// The most that a container can get. Without the capability, these are the kernel's defaults.
    pub fn ceiling(self, has_capability: bool) -> u64 {
        match self.name {
            "nofile" => OPEN_FILES_MAX,
            _ if has_capability => UNLIMITED,
            "memlock" => 8 << 20,
            "msgqueue" => 819_200,
            "nice" | "rtprio" => 0,
            _ => UNLIMITED,
        }
    }

    #[must_use]
    pub fn at_most(self, ceiling: u64) -> Ulimit {
        Ulimit { soft: self.soft.min(ceiling), hard: self.hard.min(ceiling), ..self }
    }
}

impl fmt::Display for Ulimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [soft, hard] = [self.soft, self.hard].map(|amount| i64::try_from(amount).unwrap_or(-1));
        write!(f, "{}:{soft}:{hard}", self.name)
    }
}
