//! Which node a pod runs on.
//!
//! A [`Scheduler`] keeps what it knows and is told what changes:
//!
//! ```text
//!  news ──► reset, update ─┐                        ┌─► Bind: carried out, or refused ─► forget
//!                          ▼                        ├─► Preempt: others end for it, and its room is kept
//!      state: nodes, classes, topology ──► place ───┼─► Unschedulable: the words of kube-scheduler
//!                          ▲                 │      └─► Failed
//!                          └──── assumed ────┘
//! ```
//!
//! What a round places counts for the next pod at once, and goes on counting until the view shows it (see [`pods`]). Equal pods are one class
//! ([`class`]), for which the nodes are kept in order ([`order`]), so a burst of them costs a few comparisons each; a class that fits nowhere
//! waits as a whole for news that could help it ([`queue`]), unless pods of lower priority can make room ([`preempt`]). Affinity and spreading read counts by topology ([`topology`], [`counter`]).
//!
//! A pod names its strategy by `spec.schedulerName`; pods with another name are nobody's here:
//!
//! | name | picks |
//! |---|---|
//! | `default-scheduler` | the best by [`score`] |
//! | `skiff-round-robin` | the next one |
//! | `skiff-random` | any one |
//!
//! Rules come from the Kubernetes documentation: "Assigning Pods to Nodes", "Taints and Tolerations", "Pod Topology Spread Constraints", and the API
//! reference. What claims of storage say is in [`storage`], which devices a pod gets in [`devices`]. No tokio, no clock, no files: time and randomness are parameters.

#![cfg_attr(not(test), warn(unused_crate_dependencies, clippy::too_many_lines))]

mod amounts;
mod changelog;
mod choice;
mod class;
mod classes;
mod counter;
mod devices;
mod directory;
mod explain;
mod facts;
mod fit;
mod ids;
mod images;
mod links;
mod node;
mod order;
mod place;
mod pods;
mod preempt;
mod queue;
mod reading;
mod reserve;
mod score;
mod state;
mod storage;
mod topology;
mod wanted;

pub use class::{DEFAULT, RANDOM, ROUND_ROBIN};
pub use devices::ClaimWrite;
pub use explain::Outlook;
pub use score::Score;
use skiff_view::{Change, Key, View};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// What was decided for one pod.
#[derive(Clone, Debug, PartialEq)]
pub enum Decision {
    Bind {
        pod: Key,
        uid: String,
        node: String,
    },
    /// It gets room on this node when these pods of lower priority are gone, which are to end for it. The message says why it fits nowhere now.
    Preempt {
        pod: Key,
        uid: String,
        node: String,
        victims: Vec<(Key, String)>,
        message: String,
    },
    /// No node can take it; the message counts the reasons. Said once for each message.
    Unschedulable {
        pod: Key,
        uid: String,
        message: String,
    },
    /// Deciding failed in a way that is a bug; the others were decided all the same.
    Failed {
        pod: Key,
        uid: String,
        message: String,
    },
}

/// What is known, and who waits.
#[derive(Debug, Default)]
pub struct Scheduler {
    state: state::State,
    pods: ids::Slab<ids::PodId, pods::Pod>,
    by_key: HashMap<Arc<Key>, ids::PodId>,
    devices: devices::Devices,
    queue: queue::Queue,
    orders: order::Orders,
    /// Pods for which room is kept while others end.
    kept: BTreeSet<ids::PodId>,
    budgets: HashMap<Key, preempt::Budget>,
    /// The node that `skiff-round-robin` chose last.
    last: Option<Arc<str>>,
}

impl Scheduler {
    /// How many pods wait, and how many different ones among them wait for news.
    pub fn depth(&self) -> (usize, usize) {
        self.queue.depth()
    }
}

#[cfg(test)]
mod tests;
