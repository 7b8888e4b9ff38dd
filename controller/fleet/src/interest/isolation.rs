//! Derives the facts for the nodes' destination filters: all NetworkPolicies, the pods of their namespaces, and the
//! labels of all namespaces. Any node may send a request on a tenant's behalf, so all nodes get them.

use super::policies::POLICIES;
use skiff_json::json;
use skiff_proto::fleet::Object;
use skiff_proto::object_updates::Encoded;
use skiff_routing::isolation::{Fact, Pod, PodPort, RESOURCE};
use skiff_view::{Key, View};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A fact to publish, or to withdraw.
type Update = (Key, Option<Arc<Encoded>>);

#[derive(Default)]
pub struct Isolation {
    /// The namespaces that have a policy.
    namespaces: BTreeSet<String>,
}

impl Isolation {
    /// The facts that a change to an object may affect.
    pub fn sync(&mut self, view: &View, resource: &str, key: &Key) -> Vec<Update> {
        match resource {
            "pods" if self.namespaces.contains(&key.namespace) => vec![self.pod(view, key)],
            "namespaces" if !self.namespaces.is_empty() => vec![self.namespace(view, key)],
            // The view is ahead of the changes, so it no longer listed these when the last policy was deleted.
            "pods" if view.pods.get(key).is_none() => vec![self.pod(view, key)],
            "namespaces" if view.namespaces.get(key).is_none() => vec![self.namespace(view, key)],
            POLICIES => self.sync_policy(view, key),
            _ => Vec::new(),
        }
    }

    fn sync_policy(&mut self, view: &View, key: &Key) -> Vec<Update> {
        let policy = view.network_policies.get(key).map(|policy| policy.packed.json());
        let spec = policy.map(|json| skiff_objects::size::parse_stored(&json).unwrap_or_default()["spec"].to_string());
        let mut updates = vec![update(&key.namespace, format!("policy/{}", key.name), spec.map(Fact::Policy))];

        let was_empty = self.namespaces.is_empty();
        let has_changed = match view.network_policies.namespace(&key.namespace).next() {
            Some(_) => self.namespaces.insert(key.namespace.clone()),
            None => self.namespaces.remove(&key.namespace),
        };
        if has_changed {
            updates.extend(view.pods.namespace(&key.namespace).map(|(pod, _)| self.pod(view, pod)));
        }
        if was_empty != self.namespaces.is_empty() {
            updates.extend(view.namespaces.iter().map(|(namespace, _)| self.namespace(view, namespace)));
        }
        updates
    }

    fn namespace(&self, view: &View, key: &Key) -> Update {
        let namespace = view.namespaces.get(key).filter(|_| !self.namespaces.is_empty());
        let labels = namespace.map(|namespace| namespace.metadata.labels.clone().unwrap_or_default());
        update(&key.name, "namespace".into(), labels.map(Fact::Namespace))
    }

    fn pod(&self, view: &View, key: &Key) -> Update {
        let pod = view.pods.get(key).filter(|_| self.namespaces.contains(&key.namespace));
        update(&key.namespace, format!("pod/{}", key.name), pod.and_then(|pod| summary(pod)).map(Fact::Pod))
    }
}

/// `None` for a pod without an address of its own.
fn summary(pod: &skiff_view::Pod) -> Option<Pod> {
    let addresses: Vec<_> = pod.ips().flat_map(str::parse).collect();
    if addresses.is_empty() || pod.spec.host_network || pod.is_finished() {
        return None;
    }

    let containers = pod.spec.containers.iter().chain(&pod.spec.init_containers);
    let ports = containers.flat_map(|container| &container.ports).map(|port| PodPort {
        name: port.name.clone(),
        protocol: port.protocol.as_deref().unwrap_or("TCP").into(),
        number: port.container_port.try_into().unwrap_or_default(),
        host_port: port.host_port.and_then(|number| number.try_into().ok()),
    });
    Some(Pod { node: pod.node.as_deref()?.into(), addresses, labels: (*pod.labels).clone(), ports: ports.collect() })
}

fn update(namespace: &str, name: String, fact: Option<Fact>) -> Update {
    let key = Key::new(namespace, &name);
    let object = fact.map(|fact| {
        let json = json!(fact).to_string().into();
        Object { resource: RESOURCE.into(), namespace: namespace.into(), name, json, ..Object::default() }
    });
    (key, object.map(|object| Arc::new(object.into())))
}
