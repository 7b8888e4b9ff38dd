//! Selects the pods and lines of a merged log.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// Servers set creation times by their own clocks, which may differ by this much.
const CLOCK_SKEW_SECONDS: i64 = 60;

/// The query string of the server's route. An empty text selects all.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Query {
    /// A pod name. Several pods may have had it.
    pub pod: String,
    pub label_selector: String,
    /// Container names, separated by commas.
    pub containers: String,
    pub since_time: Option<Timestamp>,
    /// Counts for each container of each pod, across its runs. [`crate::Tail`] narrows that down.
    pub tail_lines: Option<usize>,
    pub follow: Follow,
}

/// How long a stream continues after the existing lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Follow {
    #[default]
    #[serde(rename = "false")]
    No,
    /// Until no selected container runs or will restart.
    #[serde(rename = "untilExit")]
    UntilExit,
    /// Without end, also into pods that start later.
    #[serde(rename = "true")]
    Always,
}

impl Query {
    pub fn selects_container(&self, name: &str) -> bool {
        self.containers.is_empty() || self.containers.split(',').any(|wanted| wanted == name)
    }
}

/// The body of a server's request to a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeQuery {
    pub namespace: String,
    pub incarnation: Incarnation,
    pub query: Query,
}

/// The creation of a namespace, which separates its pods from those of an earlier namespace of the same name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Incarnation {
    pub revision: u64,
    pub created: Timestamp,
}

impl Incarnation {
    /// Whether a pod belongs to this namespace. `revision` is any of its resourceVersions; a static pod has none.
    ///
    /// Revisions order two events within a second. They start over when a cluster starts empty, which the time covers.
    pub fn contains(&self, revision: Option<u64>, created: Timestamp) -> bool {
        match revision {
            Some(revision) => {
                revision > self.revision && created.as_second() + CLOCK_SKEW_SECONDS >= self.created.as_second()
            }
            None => created > self.created,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_has_no_pod_of_its_predecessor() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let namespace = Incarnation { revision: 100, created: at(5000) };

        for (case, revision, second, expect) in [
            ("its own", Some(101), 5000, true),
            ("its own, from a server with a slow clock", Some(101), 4990, true),
            ("deleted within the same second", Some(99), 5000, false),
            ("earlier, from a server with a fast clock", Some(99), 9000, false),
            ("from before the cluster started empty", Some(7000), 1000, false),
            ("static, started later", None, 5001, true),
            ("static, started earlier", None, 4999, false),
        ] {
            assert_eq!(namespace.contains(revision, at(second)), expect, "{case}");
        }
    }
}
