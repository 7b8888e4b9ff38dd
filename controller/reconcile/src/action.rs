//! The inputs and outputs of a reconcile: `Context`, `Plan` and `Action`.

use crate::clock::after;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde::Serialize;
use skiff_api::fencing::Failover;
use skiff_api::usage::ClusterUsage;
use skiff_json::Value;
use skiff_view::{Identity, Key, Resource, View};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// One write. It goes through the API like any client request.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// `announce` is an event to record after creation. A `*` in its message is replaced with the generated name.
    Create {
        resource: Resource,
        object: Value,
        announce: Option<EventNote>,
    },
    /// Replaces the object. On a resourceVersion conflict the key is planned again.
    Update {
        resource: Resource,
        object: Value,
        subresource: Option<&'static str>,
    },
    /// A merge patch.
    Patch {
        resource: Resource,
        key: Key,
        subresource: Option<&'static str>,
        patch: Value,
    },
    /// A merge patch for an object that the view holds only in part. It is applied to the stored object and fails on a
    /// resourceVersion conflict.
    Change {
        object: Arc<Identity>,
        patch: Value,
    },
    /// Sets status conditions by type on the stored object. Fails on a resourceVersion conflict.
    Conditions {
        object: Arc<Identity>,
        conditions: Vec<Value>,
    },
    Delete {
        resource: Resource,
        key: Key,
        uid: String,
        /// A precondition, for decisions that depend on the object's content.
        resource_version: Option<String>,
        propagation: Option<&'static str>,
        grace_seconds: Option<i64>,
    },
    /// Like [`Action::Change`], and also issues a ServiceAccount token into the Secret. The token is valid while both
    /// objects exist.
    Sign {
        object: Arc<Identity>,
        patch: Value,
        account: String,
        account_uid: String,
    },
    /// PUT of a namespace's `finalize`.
    Finalize {
        object: Value,
    },
    Event(EventNote),
    /// An event about a persistent state. It is recorded once, and again after it expires ([`EventNote::once`]).
    UniqueEvent(EventNote),
}

/// An event about an object.
#[derive(Clone, Debug, PartialEq)]
pub struct EventNote {
    pub resource: Resource,
    pub kind: Cow<'static, str>,
    pub key: Key,
    pub uid: String,
    pub warning: bool,
    pub reason: &'static str,
    pub message: String,
}

impl EventNote {
    /// A warning about an object.
    pub(crate) fn warning(object: &Identity, kind: &'static str, reason: &'static str, message: String) -> EventNote {
        let (resource, key, uid) = ((*object.resource).clone(), (*object.key).clone(), object.uid.clone());
        EventNote { resource, kind: kind.into(), key, uid, warning: true, reason, message }
    }

    /// A stable event name derived from the object, reason and message.
    pub fn unique_name(&self) -> String {
        let mut hasher = std::hash::DefaultHasher::new();
        (&self.uid, self.reason, &self.message).hash(&mut hasher);
        format!("{}.{:016x}", self.key.name, hasher.finish())
    }

    /// Returns an action to record the event, unless it already exists.
    pub(crate) fn once(self, view: &View) -> Option<Action> {
        let namespace = if self.key.namespace.is_empty() { "default" } else { &self.key.namespace };
        let key = Key::new(namespace, self.unique_name());
        view.events.get(&key).is_none().then_some(Action::UniqueEvent(self))
    }
}

/// The next writes for a key, and an optional requeue time.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    pub actions: Vec<Action>,
    pub again_at: Option<Timestamp>,
}

impl Plan {
    pub fn push(&mut self, action: Action) {
        self.actions.push(action);
    }
    /// Requeues the key at `at`, unless an earlier time is set.
    pub fn requeue_at(&mut self, at: Timestamp) {
        self.again_at = Some(self.again_at.map_or(at, |t| t.min(at)));
    }
}

/// The inputs of a plan.
pub struct Context<'a> {
    pub view: &'a View,
    pub now: Timestamp,
    pub settings: &'a Settings,
    pub liveness: &'a Liveness,
    /// Pod resource usage, as reported by nodes to this server.
    pub usage: &'a ClusterUsage,
    pub reached: &'a EndpointProgrammed,
}

/// Given a pod UID, returns whether every live node has programmed it as an endpoint.
pub type EndpointProgrammed = dyn Fn(&str) -> bool + Send + Sync;

/// Operator settings.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The cluster CA in PEM, published in every namespace's `kube-root-ca.crt`.
    pub ca: String,
    /// Delay in milliseconds after a node is lost before its replicas get replacement pods.
    pub eviction_grace_ms: i64,
    /// Default failover policy for stateful pods, used if neither the pod nor its namespace sets one.
    pub stateful_failover: Failover,
    /// The cluster CIDRs, one per IP family.
    pub pod_ranges: Vec<PodRange>,
    /// Addresses available to load balancers, in allocation order.
    pub balancer_pool: Vec<std::net::IpAddr>,
    /// Event retention in seconds.
    pub event_ttl_seconds: i64,
}

/// The cluster CIDR of one IP family.
#[derive(Clone, Copy, Debug)]
pub struct PodRange {
    pub base: std::net::IpAddr,
    pub prefix: u8,
    /// Prefix length of each node's pod CIDR.
    pub node_prefix: u8,
}

impl PodRange {
    /// An IPv4 range with a /24 per node.
    pub fn of(base: [u8; 4], prefix: u8) -> PodRange {
        PodRange { base: base.into(), prefix, node_prefix: 24 }
    }
}

/// A node's heartbeat state, as seen by the leader.
#[derive(Clone, Debug, PartialEq)]
pub enum NodeLiveness {
    Live,
    /// A heartbeat is overdue, but the node is not yet suspected. Nodes with different heartbeat histories are declared
    /// lost at different times.
    Late,
    /// Suspected to have failed since the given time.
    Lost {
        since: Timestamp,
        /// The node's fencing lease has expired, so it has stopped its fenced pods (`skiff_api::fencing`).
        lapsed: bool,
    },
}

/// How long nodes may take to reconnect after a partition. They return one by one, as their retries and TCP's
/// retransmissions come due.
const RECONNECT_TIME: SignedDuration = SignedDuration::from_secs(10);

/// The leader's view of node heartbeats. An unlisted node has sent no heartbeat to this leader.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Liveness(pub BTreeMap<String, NodeLiveness>);

impl Liveness {
    pub fn lost_since(&self, node: &str) -> Option<Timestamp> {
        match self.0.get(node) {
            Some(NodeLiveness::Lost { since, .. }) => Some(*since),
            _ => None,
        }
    }

    /// Whether a lost node's fencing lease has expired.
    pub fn has_lapsed(&self, node: &str) -> bool {
        matches!(self.0.get(node), Some(NodeLiveness::Lost { lapsed: true, .. }))
    }

    /// Computes the next state from the current `observed` states, in which lost nodes are lost since now.
    ///
    /// A lost node retains the time at which it was first detected. When a partition ends, nodes that are still lost
    /// restart their grace period, because the fault was probably elsewhere. If it ends because a lost node has
    /// returned, the others first get [`RECONNECT_TIME`].
    pub fn next(&self, observed: impl IntoIterator<Item = (String, NodeLiveness)>, now: Timestamp) -> Liveness {
        let state = |(name, state): (String, NodeLiveness)| {
            let state = match (state, self.0.get(&name)) {
                (NodeLiveness::Lost { lapsed, .. }, Some(NodeLiveness::Lost { since, .. })) => {
                    NodeLiveness::Lost { since: *since, lapsed }
                }
                (state, _) => state,
            };
            (name, state)
        };
        let mut next = Liveness(observed.into_iter().map(state).collect());
        if self.is_partitioned() && !next.is_partitioned() {
            let has_returned = |name: &String| self.lost_since(name).is_some() && next.lost_since(name).is_none();
            let restart = if next.0.keys().any(has_returned) { after(now, RECONNECT_TIME) } else { now };
            for state in next.0.values_mut() {
                if let NodeLiveness::Lost { since, .. } = state {
                    *since = restart.max(*since);
                }
            }
        }
        next
    }

    /// Whether more than half of the nodes are missing heartbeats. This server is then probably the one cut off, so no
    /// pods are moved. Late nodes count, because they may have failed together with the lost ones.
    pub fn is_partitioned(&self) -> bool {
        let silent = self.0.values().filter(|l| !matches!(l, NodeLiveness::Live)).count();
        silent * 2 > self.0.len()
    }
}

pub(crate) fn value(object: &impl Serialize) -> Value {
    // Kubernetes types always serialize to JSON, because all their map keys are strings.
    skiff_json::to_value(object).unwrap_or(Value::Null)
}

pub(crate) fn time(at: Timestamp) -> Time {
    Time(Timestamp::from_second(at.as_second()).unwrap_or(at))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One letter per node: `.` live, `~` late, `x` lost, `X` lease expired.
    fn step(known: &Liveness, nodes: &str, second: i64) -> Liveness {
        let now = Timestamp::from_second(second).unwrap();
        let state = |letter| match letter {
            '.' => NodeLiveness::Live,
            '~' => NodeLiveness::Late,
            letter => NodeLiveness::Lost { since: now, lapsed: letter == 'X' },
        };
        known.next(nodes.chars().enumerate().map(|(n, letter)| (format!("n{n}"), state(letter))), now)
    }

    #[test]
    fn lost_time_is_kept_and_resets_after_partition() {
        let since = |liveness: &Liveness, n: usize| liveness.lost_since(&format!("n{n}")).map(|t| t.as_second());
        let one = step(&Liveness::default(), "x..", 10);
        assert_eq!(since(&step(&one, "x..", 11), 0), Some(10));
        let two = step(&one, "xx.", 12);
        assert!(two.is_partitioned());
        assert_eq!((since(&two, 0), since(&two, 1)), (Some(10), Some(12)));
        let over = step(&two, "x..", 50);
        assert_eq!((since(&over, 0), since(&over, 1)), (Some(60), None));
        assert_eq!(since(&step(&step(&over, "x~.", 51), "x..", 52), 0), Some(60));
        assert_eq!(since(&step(&step(&one, "x~.", 11), "x..", 12), 0), Some(12), "a late heartbeat is no partition");
        assert_eq!(since(&step(&over, "...", 51), 0), None);
        let long = step(&one, "X..", 16);
        assert_eq!((since(&long, 0), long.has_lapsed("n0"), one.has_lapsed("n0")), (Some(10), true, false));
    }

    /// Nodes that fail together are detected at different times. The first must not be evacuated in the meantime.
    #[test]
    fn late_nodes_count_toward_partition() {
        let check = |nodes: &str, expect: bool| {
            assert_eq!(step(&Liveness::default(), nodes, 10).is_partitioned(), expect, "{nodes}");
        };
        check("...", false);
        check("x..", false);
        check("~..", false);
        check("x~.", true);
        check("xx.", true);
        check("x~..", false);
        check("x", true);
    }
}
