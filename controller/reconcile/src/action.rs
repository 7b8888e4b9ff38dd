//! The inputs and outputs of a reconcile: `Context`, `Plan` and `Action`.

pub use crate::liveness::Liveness;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde::Serialize;
use skiff_failover::fencing::Failover;
use skiff_json::Value;
use skiff_objects::usage::ClusterUsage;
use skiff_view::{Identity, Key, Resource, View};
use std::borrow::Cow;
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
        EventNote {
            resource: (*object.resource).clone(),
            kind: kind.into(),
            key: (*object.key).clone(),
            uid: object.uid.clone(),
            warning: true,
            reason,
            message,
        }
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
    /// Requeues the key at `deadline`, unless an earlier time is set.
    pub fn requeue_at(&mut self, deadline: Timestamp) {
        self.again_at = Some(self.again_at.map_or(deadline, |earlier| earlier.min(deadline)));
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
    /// The address that one of the servers holds.
    pub virtual_ip: Option<std::net::IpAddr>,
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

pub(crate) fn value(object: &impl Serialize) -> Value {
    // Kubernetes types always serialize to JSON, because all their map keys are strings.
    skiff_json::to_value(object).unwrap_or(Value::Null)
}

pub(crate) fn time(timestamp: Timestamp) -> Time {
    Time(Timestamp::from_second(timestamp.as_second()).unwrap_or(timestamp))
}
