//! The commands of an exec that the node runs itself, for `skiff compose kill`, `top` and `stats`.
//!
//! They need no program in the image, and no permission beyond `pods/exec`. Each prints one JSON value.

mod error;

pub use error::StreamError;

use serde::{Deserialize, Serialize};
use skiff_base::signal::signal_number;

const SIGNAL: &str = "skiff.dev/signal";
const PROCESSES: &str = "skiff.dev/processes";
const USAGE: &str = "skiff.dev/usage";

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum BuiltIn {
    /// Sends a signal to the container's first process, or SIGKILL to all.
    Signal(i32),
    /// Prints a list of [`Process`].
    Processes,
    /// Prints a [`Usage`].
    Usage,
}

impl BuiltIn {
    pub fn command(self) -> Vec<String> {
        match self {
            BuiltIn::Signal(number) => vec![SIGNAL.into(), number.to_string()],
            BuiltIn::Processes => vec![PROCESSES.into()],
            BuiltIn::Usage => vec![USAGE.into()],
        }
    }

    pub fn parse(command: &[String]) -> Option<BuiltIn> {
        match command {
            [name, signal] if name == SIGNAL => signal_number(signal).map(BuiltIn::Signal),
            [name] if name == PROCESSES => Some(BuiltIn::Processes),
            [name] if name == USAGE => Some(BuiltIn::Usage),
            _ => None,
        }
    }
}

/// A container's counters.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Usage {
    /// Milliseconds since the epoch.
    pub at_ms: u64,
    pub cpu_us: u64,
    /// The working set.
    pub memory_bytes: u64,
    /// Its limit, or the node's memory.
    pub memory_limit_bytes: u64,
    /// What its pod has received and sent. 0 in the node's network.
    pub network_bytes: [u64; 2],
    /// What it has read and written. 0 with cgroup v1.
    pub disk_bytes: [u64; 2],
    pub pids: u64,
}

/// A process, with the IDs that it has on the node.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Process {
    pub uid: u32,
    pub pid: i32,
    pub parent_pid: i32,
    /// The device number of its terminal, or 0.
    pub terminal: u64,
    pub cpu_ms: u64,
    /// The time since it started.
    pub age_ms: u64,
    /// Milliseconds since the epoch.
    pub started_ms: u64,
    pub command: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_commands_are_built_in() {
        for command in [BuiltIn::Signal(9), BuiltIn::Processes, BuiltIn::Usage] {
            assert_eq!(BuiltIn::parse(&command.command()), Some(command));
        }
        for words in [&[SIGNAL, "0"][..], &[SIGNAL], &[USAGE, "x"], &["ps"], &[]] {
            assert_eq!(BuiltIn::parse(&Vec::from_iter(words.iter().map(|word| word.to_string()))), None);
        }
    }
}
