//! What a disruption does to one pod, and the sentences that tell a user so.

use crate::obstacle::Obstacle;
use serde::{Deserialize, Serialize};
use skiff_view::{Key, Pod};
use std::sync::Arc;

#[derive(Clone, Debug, PartialEq)]
pub enum Fate {
    /// A DaemonSet's pod or a static pod, which runs whenever its machine does.
    WithNode,
    /// It was deleted earlier, or only pulls an image.
    Terminating,
    /// It may run twice, so a spare starts first. The node is `None` if something else chooses it.
    Replaced { to: Option<String> },
    /// It stops, and then starts on another node.
    Restarted { to: Option<String> },
    /// A Job's pod, which gets time to finish.
    Finishes,
    /// A Job's pod, which is stopped.
    Aborted,
    /// It is down until its machine returns.
    Waits(Obstacle),
    /// It stops, and its replacement does not run.
    Down(Obstacle),
    /// It stops, and has no controller that starts it again.
    Ends,
    /// It keeps running, so the operation cannot complete.
    Blocks(Obstacle),
}

/// For how long a pod does not serve.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Interruption {
    #[default]
    None,
    Restart,
    /// Until a machine returns or a person acts.
    Lasting,
}

impl Fate {
    pub fn interruption(&self) -> Interruption {
        match self {
            Fate::WithNode | Fate::Terminating | Fate::Replaced { .. } | Fate::Blocks(_) => Interruption::None,
            Fate::Restarted { .. } | Fate::Finishes | Fate::Aborted => Interruption::Restart,
            Fate::Waits(_) | Fate::Down(_) | Fate::Ends => Interruption::Lasting,
        }
    }

    /// The predicate of a sentence about the pod.
    pub(crate) fn predicate(&self) -> String {
        const RETRY: &str = "restarts only if the backoffLimit of its Job allows another failure";
        fn node(to: &Option<String>) -> &str {
            to.as_deref().unwrap_or("another node")
        }

        match self {
            Fate::WithNode => "belongs to its node".into(),
            Fate::Terminating => "is terminating".into(),
            Fate::Replaced { to } => format!("stops once its replacement serves on {}", node(to)),
            Fate::Restarted { to } => format!("is interrupted: it stops, and then starts on {}", node(to)),
            Fate::Finishes => format!("has until the timeout to finish; then it is stopped, and {RETRY}"),
            Fate::Aborted => format!("is stopped, and {RETRY}"),
            Fate::Waits(obstacle) => format!("is down until its machine returns, because {}", obstacle.cause()),
            Fate::Down(obstacle) => format!("stops and stays down, because {}", obstacle.cause()),
            Fate::Ends => "is lost, because it has no controller that would start it again".into(),
            Fate::Blocks(Obstacle::NamesNode) => {
                "would return, because its template has a nodeName; remove that".into()
            }
            Fate::Blocks(obstacle) => {
                let fix = obstacle.fix().map(|fix| format!(". {fix}")).unwrap_or_default();
                format!("keeps running, because {}{fix}", obstacle.cause())
            }
        }
    }
}

/// Data that the pod's replacement does not have.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Data {
    /// An `emptyDir` or ephemeral volume, which never outlives its pod.
    Scratch,
    /// It stays on the machine.
    HostPath,
    /// The files that a Compose service wrote outside its volumes.
    Files,
}

impl Data {
    pub(crate) fn predicate(self) -> &'static str {
        match self {
            Data::Scratch => "loses its emptyDir or ephemeral volumes",
            Data::HostPath => {
                "leaves the data in its hostPath behind; to keep it on this machine, give it a nodeSelector"
            }
            Data::Files => "loses the files that it wrote outside its volumes",
        }
    }
}

/// What an operation has to wait for before a pod is gone.
#[derive(Clone, Debug, PartialEq)]
pub enum Hold {
    /// The name of a PodDisruptionBudget that lacks ready pods.
    ShortBudget(String),
    /// The name of one that does not allow the disruption, even with all its pods.
    StrictBudget(String),
    /// A long grace period, in seconds.
    Grace(i64),
}

impl Hold {
    pub(crate) fn predicate(&self) -> String {
        match self {
            Hold::ShortBudget(name) => format!("waits for the other pods of the PodDisruptionBudget {name}"),
            Hold::StrictBudget(name) => {
                format!(
                    "waits for its PodDisruptionBudget {name}, which does not allow this; change it, or add a replica"
                )
            }
            Hold::Grace(seconds) => format!("may take {seconds} s to stop, which is its grace period"),
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct PodCost {
    pub pod: Arc<Pod>,
    /// Identifies its workload across rollouts.
    pub workload: String,
    pub fate: Fate,
    /// An interchangeable replica serves meanwhile.
    pub has_survivor: bool,
    /// Its next node has to pull an image. In a planned move, the pod keeps running if that fails.
    pub needs_pull: bool,
    /// It has a spare only for as long as it writes no data outside its volumes.
    pub may_stop_first: bool,
    pub data: Vec<Data>,
    pub holds: Vec<Hold>,
}

impl PodCost {
    pub fn key(&self) -> &Key {
        &self.pod.identity.key
    }

    /// Whether a workload that serves now would not for a time.
    pub fn is_outage(&self) -> bool {
        let is_interrupted = self.fate.interruption() > Interruption::None && self.fate != Fate::Finishes;
        is_interrupted && is_healthy(&self.pod) && !self.has_survivor
    }

    /// Whether the pod itself, or data that was meant to last, is gone afterwards.
    pub fn is_loss(&self) -> bool {
        self.fate == Fate::Ends || self.data.iter().any(|data| *data != Data::Scratch)
    }

    pub(crate) fn budget_hold(&self) -> Option<&Hold> {
        self.holds.iter().find(|hold| !matches!(hold, Hold::Grace(_)))
    }

    /// Its fate, as a sentence that starts with "the pod".
    pub fn summary(&self) -> String {
        let pull = if self.needs_pull { ", provided that its image can be pulled there" } else { "" };
        format!("the pod {} {}{pull}", self.key(), self.fate.predicate())
    }

    /// One such sentence for each kind of data and each hold.
    pub fn remarks(&self) -> Vec<String> {
        let data = self.data.iter().map(|data| data.predicate().to_owned());
        let caveat = self.may_stop_first.then(|| "stops first if it writes data outside its volumes meanwhile".into());

        let predicates = data.chain(caveat).chain(self.holds.iter().map(Hold::predicate));
        predicates.map(|predicate| format!("the pod {} {predicate}", self.key())).collect()
    }
}

/// Whether stopping the pod would interrupt anything.
pub(crate) fn is_healthy(pod: &Pod) -> bool {
    pod.is_ready() && !pod.is_suspected && !pod.is_deleting() && !pod.is_finished()
}
