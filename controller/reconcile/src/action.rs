//! What a plan is made of, and what it is made from.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde::Serialize;
use serde_json::Value;
use skiff_api::fencing::Failover;
use skiff_api::usage::Usage;
use skiff_view::{Identity, Key, Resource, View};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// One write. Each goes through the API like anybody's.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// `announce`: an event once it is there; a `*` in its message stands for the name that it got.
    Create {
        resource: Resource,
        object: Value,
        announce: Option<EventNote>,
    },
    /// The whole object with its resourceVersion: refused if somebody was faster, and then planned anew.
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
    /// Fields of an object that the view has not whole, as a merge patch: they are written with all that the store has beside them. Refused if somebody was faster.
    Change {
        object: Arc<Identity>,
        patch: Value,
    },
    /// Conditions of an object's status, each in the place of the one of its type, as the API has them. Refused if somebody was faster.
    Conditions {
        object: Arc<Identity>,
        conditions: Vec<Value>,
    },
    Delete {
        resource: Resource,
        key: Key,
        uid: String,
        /// Where the decision rests on what the object says: it fails if somebody has written meanwhile.
        resource_version: Option<String>,
        propagation: Option<&'static str>,
        grace_seconds: Option<i64>,
    },
    /// A Secret that gets a token of an account, good for as long as both are there; else as [`Action::Change`].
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
    /// News that stand as long as they are so: told once, and again when they were forgotten ([`EventNote::once`]).
    Standing(EventNote),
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

    /// The name of the event that stands for these words about this object.
    pub fn standing_name(&self) -> String {
        let mut hasher = std::hash::DefaultHasher::new();
        (&self.uid, self.reason, &self.message).hash(&mut hasher);
        format!("{}.{:016x}", self.key.name, hasher.finish())
    }

    /// Tells it, unless it stands already.
    pub(crate) fn once(self, view: &View) -> Option<Action> {
        let namespace = if self.key.namespace.is_empty() { "default" } else { &self.key.namespace };
        let key = Key::new(namespace, self.standing_name());
        view.events.get(&key).is_none().then_some(Action::Standing(self))
    }
}

/// The next writes for a key, and when to look again though nothing has changed.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    pub actions: Vec<Action>,
    pub again_at: Option<Timestamp>,
}

impl Plan {
    pub fn push(&mut self, action: Action) {
        self.actions.push(action);
    }
    /// Looks again at `at`, or sooner.
    pub fn again(&mut self, at: Timestamp) {
        self.again_at = Some(self.again_at.map_or(at, |t| t.min(at)));
    }
}

/// What every plan may read.
pub struct Context<'a> {
    pub view: &'a View,
    pub now: Timestamp,
    pub settings: &'a Settings,
    pub liveness: &'a Liveness,
    /// What pods use, as nodes told this server.
    pub usage: &'a Usage,
    pub reached: &'a Reached,
}

/// Says of a pod, by its uid, whether every live node has taken in that it is an endpoint.
pub type Reached = dyn Fn(&str) -> bool + Send + Sync;

/// What the operator sets.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The cluster's CA, PEM: goes into every namespace's `kube-root-ca.crt`.
    pub ca: String,
    /// How long after a node is lost its replicas get spares, milliseconds.
    pub eviction_grace_ms: i64,
    /// The policy of stateful pods that have none of their own or of their namespace.
    pub stateful_failover: Failover,
    /// Where pods' addresses come from: one for each family.
    pub pod_ranges: Vec<PodRange>,
    /// The addresses that load balancers may have for themselves, in order.
    pub balancer_pool: Vec<std::net::IpAddr>,
    /// How long events are kept, seconds.
    pub event_ttl_seconds: i64,
}

/// The pods' addresses of one family.
#[derive(Clone, Copy, Debug)]
pub struct PodRange {
    pub base: std::net::IpAddr,
    pub prefix: u8,
    /// The prefix of each node's part.
    pub node_prefix: u8,
}

impl PodRange {
    /// Of IPv4, with a /24 for each node.
    pub fn of(base: [u8; 4], prefix: u8) -> PodRange {
        PodRange { base: base.into(), prefix, node_prefix: 24 }
    }
}

/// Whether a node has been heard of, as the leader counts it.
#[derive(Clone, Debug, PartialEq)]
pub enum NodeLiveness {
    Live,
    /// Silent for longer than heartbeats are apart, and not for long enough to be suspected: nodes whose rhythm differs are lost at different times.
    Late,
    /// Silent, and suspected, since then.
    Lost {
        since: Timestamp,
        /// For so long that the node has ended what must not run twice (`skiff_api::fencing`).
        lapsed: bool,
    },
}

/// What the leader knows of all nodes' heartbeats. A node that is not listed has never been heard of by this leader.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Liveness(pub BTreeMap<String, NodeLiveness>);

impl Liveness {
    pub fn lost_since(&self, node: &str) -> Option<Timestamp> {
        match self.0.get(node) {
            Some(NodeLiveness::Lost { since, .. }) => Some(*since),
            _ => None,
        }
    }

    /// Whether a lost node has ended what must not run twice.
    pub fn has_lapsed(&self, node: &str) -> bool {
        matches!(self.0.get(node), Some(NodeLiveness::Lost { lapsed: true, .. }))
    }

    /// What is known next, after this: `heard` says of every node how it is now, a lost one as lost since now.
    ///
    /// A silence keeps the time at which it was noticed. When so many nodes were silent that nothing was moved, and no longer are, those that still are count
    /// from now: the fault was elsewhere, and they get their whole grace to come back too.
    pub fn next(&self, heard: impl IntoIterator<Item = (String, NodeLiveness)>, now: Timestamp) -> Liveness {
        let state = |(name, state): (String, NodeLiveness)| {
            let state = match (state, self.0.get(&name)) {
                (NodeLiveness::Lost { lapsed, .. }, Some(NodeLiveness::Lost { since, .. })) => {
                    NodeLiveness::Lost { since: *since, lapsed }
                }
                (state, _) => state,
            };
            (name, state)
        };
        let mut next = Liveness(heard.into_iter().map(state).collect());
        if self.is_partitioned() && !next.is_partitioned() {
            for state in next.0.values_mut() {
                if let NodeLiveness::Lost { since, .. } = state {
                    *since = now;
                }
            }
        }
        next
    }

    /// More than half of the nodes are silent: then it is more likely that this server is cut off than that they are all dead, and
    /// nothing is moved. Who is late counts: it may have fallen silent together with those that are lost already.
    pub fn is_partitioned(&self) -> bool {
        let silent = self.0.values().filter(|l| !matches!(l, NodeLiveness::Live)).count();
        silent * 2 > self.0.len()
    }
}

pub(crate) fn value(object: &impl Serialize) -> Value {
    // Kubernetes' types serialize to JSON without fail: they hold no maps with other keys than strings.
    serde_json::to_value(object).unwrap_or(Value::Null)
}

pub(crate) fn time(at: Timestamp) -> Time {
    Time(Timestamp::from_second(at.as_second()).unwrap_or(at))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A letter for each node: `.` live, `~` late, `x` lost, `X` for long.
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
    fn a_silence_counts_from_when_it_was_noticed_and_anew_after_a_partition() {
        let since = |liveness: &Liveness, n: usize| liveness.lost_since(&format!("n{n}")).map(|t| t.as_second());
        let one = step(&Liveness::default(), "x..", 10);
        assert_eq!(since(&step(&one, "x..", 11), 0), Some(10));
        let two = step(&one, "xx.", 12);
        assert!(two.is_partitioned());
        assert_eq!((since(&two, 0), since(&two, 1)), (Some(10), Some(12)));
        let over = step(&two, "x..", 50);
        assert_eq!((since(&over, 0), since(&over, 1)), (Some(50), None));
        assert_eq!(since(&step(&over, "...", 51), 0), None);
        let long = step(&one, "X..", 16);
        assert_eq!((since(&long, 0), long.has_lapsed("n0"), one.has_lapsed("n0")), (Some(10), true, false));
    }

    /// Nodes that fall silent together are lost one after the other, each by its own rhythm: the first must not be emptied meanwhile.
    #[test]
    fn who_is_late_counts_as_silent() {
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
