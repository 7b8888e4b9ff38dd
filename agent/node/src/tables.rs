//! What the servers told this node, as typed objects: the level from which everything on the node is derived.
//!
//! Tables are a value, whose copies share what did not change: who takes them in compares them with the ones it took in last, and finds at once what differs.

use imbl::OrdSet;
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::Ingress;
use skiff_api::network_policy::NetworkPolicy;
use skiff_pods::{Desired, Key, Objects};
use skiff_proto::fleet::Object;
use skiff_types::read::Decode;
use std::collections::BTreeSet;
use std::sync::Arc;

const SERVICE_NAME: &str = "kubernetes.io/service-name";

/// Everything that concerns this node, as of one revision.
#[derive(Clone, Debug, Default)]
pub struct Tables {
    /// The pods, and what they refer to; `synced` from the first whole on.
    pub desired: Desired,
    pub slices: Objects<EndpointSlice>,
    pub nodes: Objects<Node>,
    /// Those that this cluster's nodes serve.
    pub ingresses: Objects<Ingress>,
    /// What the servers made of Gateways and their routes.
    pub routing: Objects<skiff_routing::Part>,
    /// Those that isolate pods of this node.
    pub policies: Objects<NetworkPolicy>,
    /// The addresses of the pods that these name as peers: by the group's name, and that of the node on which they are.
    pub peers: Objects<Vec<String>>,
    /// Which slices a service has: the service, and the slice's name.
    slices_of: OrdSet<(Key, String)>,
}

/// Puts an object in its place, or takes it out. One that is as it was stays the one that it was, so that a repetition wakes nobody.
fn set<T: Decode + PartialEq>(table: &mut Objects<T>, object: &Object, settle: impl Fn(&T, &mut T)) {
    let key = (object.namespace.clone(), object.name.clone());
    if object.json.is_empty() {
        table.remove(&key);
        return;
    }
    match T::decode(&object.json) {
        Ok(mut now) => {
            let before = table.get(&key);
            before.iter().for_each(|before| settle(before, &mut now));
            if before.is_none_or(|before| **before != now) {
                table.insert(key, Arc::new(now));
            }
        }
        Err(e) => tracing::error!("{} {}/{} cannot be read: {e}", object.resource, object.namespace, object.name),
    }
}

/// A deletion is never taken back. A server that has just started may hold it back from this node, while another server told it before.
fn keep_deletion(before: &Pod, now: &mut Pod) {
    let (deleted, now) = (&before.metadata, &mut now.metadata);
    if deleted.deletion_timestamp.is_some() && now.deletion_timestamp.is_none() && deleted.uid == now.uid {
        now.deletion_timestamp.clone_from(&deleted.deletion_timestamp);
        now.deletion_grace_period_seconds = deleted.deletion_grace_period_seconds;
    }
}

/// Takes out what a whole does not name.
fn keep_named<T>(table: &mut Objects<T>, resource: &str, objects: &[Object]) {
    let named = objects.iter().filter(|object| object.resource == resource);
    let named: BTreeSet<_> = named.map(|object| (object.namespace.as_str(), object.name.as_str())).collect();
    let gone: Vec<Key> =
        table.keys().filter(|(namespace, name)| !named.contains(&(namespace, name))).cloned().collect();
    gone.iter().for_each(|key| table.remove(key));
}

/// The service to which a slice belongs.
fn service_of(slice: &EndpointSlice, namespace: &str) -> Option<Key> {
    let name = slice.metadata.labels.as_ref()?.get(SERVICE_NAME)?;
    Some((namespace.to_owned(), name.clone()))
}

impl Tables {
    /// Empty ones of a node that was told up to this revision before: what is older is not for it.
    pub fn to_follow(revision: u64) -> Tables {
        Tables { desired: Desired { revision, ..Desired::default() }, ..Tables::default() }
    }

    /// Takes a change in. The first of a session is the whole: what it does not name is gone.
    pub fn apply(&mut self, objects: &[Object], revision: u64, whole: bool) {
        let slices = self.slices.clone();
        let Desired { pods, config_maps, secrets, services, volumes, removals, revision: reached, synced } =
            &mut self.desired;
        if whole {
            keep_named(pods, "pods", objects);
            keep_named(config_maps, "configmaps", objects);
            keep_named(secrets, "secrets", objects);
            keep_named(services, "services", objects);
            keep_named(volumes, "persistentvolumeclaims", objects);
            keep_named(removals, "persistentvolumes", objects);
            keep_named(&mut self.slices, "endpointslices", objects);
            keep_named(&mut self.nodes, "nodes", objects);
            keep_named(&mut self.ingresses, "ingresses", objects);
            keep_named(&mut self.routing, skiff_routing::RESOURCE, objects);
            keep_named(&mut self.policies, "networkpolicies", objects);
            keep_named(&mut self.peers, "peers", objects);
        }
        for object in objects {
            match object.resource.as_str() {
                "pods" => set(pods, object, keep_deletion),
                "configmaps" => set(config_maps, object, |_, _| ()),
                "secrets" => set(secrets, object, |_, _| ()),
                "services" => set(services, object, |_, _| ()),
                "persistentvolumeclaims" => set(volumes, object, |_, _| ()),
                "persistentvolumes" => set(removals, object, |_, _| ()),
                "endpointslices" => set(&mut self.slices, object, |_, _| ()),
                "nodes" => set(&mut self.nodes, object, |_, _| ()),
                "ingresses" => set(&mut self.ingresses, object, |_, _| ()),
                skiff_routing::RESOURCE => set(&mut self.routing, object, |_, _| ()),
                "networkpolicies" => set(&mut self.policies, object, |_, _| ()),
                // Without the name of a node it is the group itself, whose parts are told of by themselves.
                "peers" if object.name.is_empty() && object.json.is_empty() => {
                    self.peers.remove_namespace(&object.namespace);
                }
                "peers" if object.name.is_empty() => {}
                "peers" => set(&mut self.peers, object, |_, _| ()),
                // From a newer server: not needed by this agent.
                _ => {}
            }
        }
        (*synced, *reached) = (true, revision);
        for ((namespace, name), before, after) in slices.differences(&self.slices) {
            if let Some(service) = before.and_then(|slice| service_of(slice, namespace)) {
                self.slices_of.remove(&(service, name.clone()));
            }
            if let Some(service) = after.and_then(|slice| service_of(slice, namespace)) {
                self.slices_of.insert((service, name.clone()));
            }
        }
    }

    /// The slices of a service, in order of name.
    pub fn slices_of(&self, service: &Key) -> Vec<Arc<EndpointSlice>> {
        let from = self.slices_of.range((service.clone(), String::new())..);
        let names = from.take_while(|(of, _)| of == service).map(|(_, name)| name);
        names.filter_map(|name| self.slices.get(&(service.0.clone(), name.clone())).cloned()).collect()
    }

    /// The services that, or whose slices, are not the same in `later`.
    pub fn services_changed(&self, later: &Tables) -> BTreeSet<Key> {
        let services = self.desired.services.differences(&later.desired.services).map(|(key, ..)| key.clone());
        let slices = self.slices.differences(&later.slices).flat_map(|((namespace, _), before, after)| {
            [before, after].into_iter().flatten().filter_map(|slice| service_of(slice, namespace))
        });
        services.chain(slices).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn pod(uid: &str, deleted: bool) -> Object {
        let mut pod = json!({"metadata": {"name": "p", "namespace": "a", "uid": uid}, "spec": {"containers": []}});
        if deleted {
            pod["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
            pod["metadata"]["deletionGracePeriodSeconds"] = 30.into();
        }
        object("pods", "p", uid, Some(pod))
    }

    fn object(resource: &str, name: &str, uid: &str, json: Option<Value>) -> Object {
        let json = json.map(|json| json.to_string().into_bytes()).unwrap_or_default().into();
        Object {
            resource: resource.into(),
            namespace: "a".into(),
            name: name.into(),
            uid: uid.into(),
            revision: 1,
            json,
        }
    }

    #[test]
    fn changes_and_wholes_are_taken_in() {
        let mut tables = Tables::default();
        assert!(!tables.desired.synced);
        let map = |data: &str| object("configmaps", "m", "m", Some(json!({"metadata": {}, "data": {"k": data}})));
        tables.apply(&[pod("u", false), map("1"), object("of a newer server", "x", "x", Some(json!({})))], 5, true);
        tables.apply(&[map("2")], 6, false);
        let key = ("a".to_owned(), "m".to_owned());
        let data = |tables: &Tables| tables.desired.config_maps.get(&key).unwrap().data.clone().unwrap()["k"].clone();
        assert_eq!((tables.desired.revision, tables.desired.synced, tables.desired.pods.len()), (6, true, 1));
        assert_eq!(data(&tables), "2");
        let before = tables.clone();
        tables.apply(&[pod("u", false), map("2")], 7, true);
        assert_eq!(tables.desired.revision, 7);
        assert!(!tables.desired.concerns_pods(&before.desired), "a whole that says the same wakes nobody");
        tables.apply(&[object("configmaps", "m", "m", None)], 8, false);
        assert!(tables.desired.config_maps.is_empty() && tables.desired.concerns_pods(&before.desired));
        tables.apply(&[map("3")], 9, true);
        assert!(tables.desired.pods.is_empty(), "what the whole does not name is gone");
    }

    #[test]
    fn a_group_goes_with_all_its_parts() {
        let part = |group: &str, node: &str, json: Option<Value>| Object {
            namespace: group.into(),
            ..object("peers", node, "", json)
        };
        let addresses = || Some(json!(["10.42.0.2"]));
        let mut tables = Tables::default();
        tables.apply(
            &[part("g", "", Some(json!({}))), part("g", "n1", addresses()), part("g", "n2", addresses())],
            1,
            true,
        );
        tables.apply(&[part("h", "n1", addresses()), part("g", "n2", None)], 2, false);
        assert_eq!(tables.peers.len(), 2);
        // It is needed no more, and needed again before the next news.
        tables.apply(&[part("g", "", None), part("g", "", Some(json!({}))), part("g", "n3", addresses())], 3, false);
        assert_eq!(
            tables.peers.keys().map(|(group, node)| format!("{group} {node}")).collect::<Vec<_>>(),
            ["g n3", "h n1"]
        );
    }

    /// A change of a pod, or a whole, after a deletion was told: does it go on?
    #[test]
    fn a_deletion_is_never_taken_back() {
        let check = |first: Object, second: Object, whole: bool, expect: bool| {
            let mut tables = Tables::default();
            tables.apply(&[first], 1, true);
            tables.apply(&[second], 2, whole);
            let pod = tables.desired.pods.values().next().unwrap();
            assert_eq!(pod.metadata.deletion_timestamp.is_some(), expect);
        };
        for whole in [false, true] {
            check(pod("u", true), pod("u", false), whole, true);
            check(pod("u", false), pod("u", true), whole, true);
            check(pod("u", false), pod("u", false), whole, false);
            check(pod("u", true), pod("another", false), whole, false);
        }
    }
}
