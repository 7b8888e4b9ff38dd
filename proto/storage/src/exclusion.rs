//! The record of a faulty storage machine that the leader has taken out, and its explanation.

use serde::{Deserialize, Serialize};

/// The annotation of the machine's Node. Its value is the [`Exclusion`] in JSON.
pub const ANNOTATION: &str = "skiff.dev/storage-fault";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Exclusion {
    pub node: String,
    /// The UUID of its OSD. The exclusion ends when that is replaced.
    pub osd: String,
    pub scope: Scope,
    pub cause: Cause,
}

/// What is taken out of a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Scope {
    Monitor,
    /// Its monitor, its copy, and its pods with replicated volumes.
    Machine,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Cause {
    /// Its OSD completes writes very slowly, or not at all.
    SlowCopy,
    /// The same for the disk of its monitor.
    SlowMonitor,
    /// It does not reach these machines, which reach each other.
    CutOff {
        peers: Vec<String>,
    },
    /// The path to one machine is broken, so either could be at fault.
    BrokenPath {
        peer: String,
        choice: Choice,
    },
    /// It reports nothing, and requests wait although all other machines work.
    Unresponsive,
    WrongClock {
        ahead_ms: i64,
    },
}

/// Why one end of a broken path was chosen.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Choice {
    NoReport,
    FewerPods,
    Name,
}

impl Exclusion {
    /// What Skiff did and why, as a sentence without a full stop.
    pub fn summary(&self) -> String {
        let node = &self.node;
        let part = match self.scope {
            Scope::Monitor => format!("the monitor of node {node}"),
            Scope::Machine => format!("node {node}"),
        };

        let cause = match &self.cause {
            Cause::SlowCopy => "its disk or its OSD is hung or very slow".into(),
            Cause::SlowMonitor => "it or its disk is hung or very slow".into(),
            Cause::CutOff { peers } => format!("the network between it and {} is broken", peers.join(" and ")),
            Cause::BrokenPath { peer, choice } => {
                let choice = match choice {
                    Choice::NoReport => "the leader gets no report from it",
                    Choice::FewerPods => "it had fewer pods to move",
                    Choice::Name => "the two were alike, and its name sorts last",
                };
                format!("the network between it and {peer} is broken; {node} was chosen since {choice}")
            }
            Cause::Unresponsive => "writes waited, and only its agent does not respond, as with a hung disk".into(),
            Cause::WrongClock { ahead_ms } => {
                let direction = if *ahead_ms > 0 { "ahead" } else { "behind" };
                format!("its clock is {:.1} s {direction}", ahead_ms.unsigned_abs() as f64 / 1000.0)
            }
        };
        format!("Skiff took out {part}, because {cause}")
    }

    pub fn next_step(&self) -> String {
        let node = &self.node;
        let repair = match &self.cause {
            Cause::SlowMonitor => format!("check the pod ceph-mon of {node}, and its disk with `dmesg`"),
            Cause::SlowCopy | Cause::Unresponsive => format!(
                "check the disk of {node} with `dmesg`, and replace a broken one with `skiff storage add {node} --replace {node}`"
            ),
            Cause::CutOff { .. } => format!("check the cables, the firewall and the MTU of {node}"),
            Cause::BrokenPath { peer, .. } => {
                format!("check the cables, the firewalls and the MTU between {node} and {peer}")
            }
            Cause::WrongClock { .. } => format!("run NTP on {node}"),
        };
        format!("{repair}; it returns by itself once it has worked for a while")
    }
}
