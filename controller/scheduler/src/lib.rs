//! The pod scheduler.
//!
//! A [`Scheduler`] holds an incremental model of the cluster and is fed changes:
//!
//! ```text
//!  changes ─► reset, update ─┐                       ┌─► Bind: applied, or rejected ─► forget
//!                            ▼                       ├─► Preempt: victims are evicted, capacity is reserved
//!       state: nodes, classes, topology ──► place ───┼─► Unschedulable: kube-scheduler's message
//!                            ▲                │      └─► Failed
//!                            └─── assumed ────┘
//! ```
//!
//! A placed pod is assumed at once, and counts until the view shows it (see [`pods`]). Equivalent pods form one class
//! ([`class`]) with a cached node ranking ([`order`]), so each pod in a burst costs a few comparisons. An unschedulable
//! class waits as a unit for a change that could help it ([`queue`]), unless it can preempt lower-priority pods
//! ([`preempt`]). Affinity and spreading read per-topology counts ([`topology`], [`counter`]).
//!
//! `spec.schedulerName` selects the strategy. Pods with any other name are ignored:
//!
//! | name | picks |
//! |---|---|
//! | `default-scheduler` | the best node by [`score`] |
//! | `skiff-round-robin` | the next node |
//! | `skiff-random` | a random node |
//!
//! Rules come from the Kubernetes documentation: "Assigning Pods to Nodes", "Taints and Tolerations", "Pod Topology
//! Spread Constraints", and the API reference. See [`storage`] for PVC constraints and [`devices`] for device
//! allocation. The crate uses no tokio, clock or files: time and randomness are parameters.
//!
//! # Invariants
//!
//! - A device that the scheduler chose for a ResourceClaim stays reserved until the view shows another version of the
//!   claim, because a write that got no response may still be applied.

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
mod pins;
mod place;
mod pod_claims;
mod pods;
mod preempt;
mod queue;
mod reserve;
mod score;
mod state;
mod storage;
mod topology;
mod topology_rules;

pub use class::{DEFAULT, RANDOM, ROUND_ROBIN};
pub use devices::ClaimWrite;
pub use explain::{NodeEvaluation, Obstacle, without_preemption};
pub use score::Score;
use skiff_view::{Change, Key, View};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// The scheduling decision for one pod.
#[derive(Clone, Debug, PartialEq)]
pub enum Decision {
    Bind {
        pod: Key,
        uid: String,
        node: String,
    },
    /// The pod fits on this node once these lower-priority victims are gone. The message explains why it does not fit
    /// now.
    Preempt {
        pod: Key,
        uid: String,
        node: String,
        victims: Vec<(Key, String)>,
        message: String,
    },
    /// No node fits. The message counts the reasons, and each distinct message is reported once.
    Unschedulable {
        pod: Key,
        uid: String,
        message: String,
    },
    /// A bug made this decision fail. Other pods are unaffected.
    Failed {
        pod: Key,
        uid: String,
        message: String,
    },
}

/// The cluster model and the queue of pending pods.
#[derive(Debug, Default)]
pub struct Scheduler {
    state: state::State,
    pods: ids::Slab<ids::PodId, pods::Pod>,
    by_key: HashMap<Arc<Key>, ids::PodId>,
    devices: devices::Devices,
    queue: queue::Queue,
    orders: order::Orders,
    /// Pods with capacity reserved while their victims terminate.
    reserved: BTreeSet<ids::PodId>,
    budgets: HashMap<Key, preempt::Budget>,
    /// The node that `skiff-round-robin` chose last.
    last_round_robin: Option<Arc<str>>,
}

impl Scheduler {
    /// The number of pending pods, and of unschedulable classes waiting for a change.
    pub fn depth(&self) -> (usize, usize) {
        self.queue.depth()
    }
}

#[cfg(test)]
mod tests;
