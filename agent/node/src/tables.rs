//! The agent's cache of the objects sent by the servers: the desired state from which everything on the node is
//! derived.
//!
//! Tables are persistent data structures whose clones share unchanged data, so consumers can cheaply diff them against
//! the version they last applied.

use crate::network::isolation_facts::CachedFact;
use imbl::OrdSet;
use k8s_openapi::api::core::v1::{Node, Pod, Secret};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::Ingress;
use skiff_objects::network_policy::NetworkPolicy;
use skiff_pods::{DesiredState, Key, ObjectMap};
use skiff_proto::fleet::Object;
use skiff_routing::annotations::Settings;
use skiff_types::read::Decode;
use std::collections::BTreeSet;
use std::sync::Arc;

const SERVICE_NAME: &str = "kubernetes.io/service-name";

/// All objects relevant to this node, as of one revision.
#[derive(Clone, Debug, Default)]
pub struct Tables {
    /// The pods and the objects that they reference. `synced` is set by the first snapshot.
    pub desired: DesiredState,
    pub slices: ObjectMap<EndpointSlice>,
    pub nodes: ObjectMap<Node>,
    /// The Ingresses that this cluster's nodes serve.
    pub ingresses: ObjectMap<Ingress>,
    /// The Secrets that the proxy may need: those with a certificate, and those with the passwords of an Ingress.
    pub proxy_secrets: ObjectMap<Secret>,
    /// Gateways and their routes, as compiled by the servers.
    pub routing: ObjectMap<skiff_routing::Part>,
    /// The NetworkPolicies that isolate pods on this node.
    pub policies: ObjectMap<NetworkPolicy>,
    /// Pod addresses of policy peers, keyed by group name and node name.
    pub peers: ObjectMap<Vec<String>>,
    /// The NetworkPolicies of the whole cluster, for the destination filter.
    pub isolation: ObjectMap<CachedFact>,
    /// Index of (Service, EndpointSlice name) pairs.
    slices_of: OrdSet<(Key, String)>,
    /// Index of (Secret with passwords, Ingress name) pairs.
    password_users: OrdSet<(Key, String)>,
}

/// Inserts or removes an object. An unchanged object retains its `Arc`, so a repeated update wakes no consumer.
fn set<T: Decode + PartialEq>(table: &mut ObjectMap<T>, object: &Object, merge: impl Fn(&T, &mut T)) {
    let key = (object.namespace.clone(), object.name.clone());
    if object.json.is_empty() {
        table.remove(&key);
        return;
    }
    match T::decode(&object.json) {
        Ok(mut decoded) => {
            let before = table.get(&key);
            if let Some(before) = &before {
                merge(before, &mut decoded);
            }
            if before.is_none_or(|before| **before != decoded) {
                table.insert(key, Arc::new(decoded));
            }
        }
        Err(error) => {
            tracing::error!("cannot decode {} {}/{}: {error}", object.resource, object.namespace, object.name)
        }
    }
}

/// Preserves a deletion timestamp. A server that has just started may withhold a deletion that another server already
/// sent.
fn preserve_deletion(before: &Pod, updated: &mut Pod) {
    let previous = &before.metadata;
    let updated = &mut updated.metadata;
    if previous.deletion_timestamp.is_some() && updated.deletion_timestamp.is_none() && previous.uid == updated.uid {
        updated.deletion_timestamp.clone_from(&previous.deletion_timestamp);
        updated.deletion_grace_period_seconds = previous.deletion_grace_period_seconds;
    }
}

/// Removes the objects that are missing from a snapshot.
fn retain_listed<T>(table: &mut ObjectMap<T>, resource: &str, objects: &[Object]) {
    let listed = objects.iter().filter(|object| object.resource == resource);
    let listed: BTreeSet<_> = listed.map(|object| (object.namespace.as_str(), object.name.as_str())).collect();
    let unlisted: Vec<Key> =
        table.keys().filter(|(namespace, name)| !listed.contains(&(namespace, name))).cloned().collect();
    for key in &unlisted {
        table.remove(key);
    }
}

/// The service to which a slice belongs.
fn service_of(slice: &EndpointSlice, namespace: &str) -> Option<Key> {
    let name = slice.metadata.labels.as_ref()?.get(SERVICE_NAME)?;
    Some((namespace.to_owned(), name.clone()))
}

impl Tables {
    /// Creates empty tables for a node that has already seen `revision` and must not accept older state.
    pub fn with_min_revision(revision: u64) -> Tables {
        Tables { desired: DesiredState { revision, ..DesiredState::default() }, ..Tables::default() }
    }

    /// Applies an update. The first one of a session is a snapshot, which removes unlisted objects.
    pub fn apply(&mut self, objects: &[Object], revision: u64, is_snapshot: bool) {
        let previous_slices = self.slices.clone();
        let previous_ingresses = self.ingresses.clone();
        let previous_secrets = self.desired.secrets.clone();
        let DesiredState {
            pods,
            config_maps,
            secrets,
            services,
            volumes,
            removals,
            revision: applied_revision,
            synced,
        } = &mut self.desired;
        if is_snapshot {
            retain_listed(pods, "pods", objects);
            retain_listed(config_maps, "configmaps", objects);
            retain_listed(secrets, "secrets", objects);
            retain_listed(services, "services", objects);
            retain_listed(volumes, "persistentvolumeclaims", objects);
            retain_listed(removals, "persistentvolumes", objects);
            retain_listed(&mut self.slices, "endpointslices", objects);
            retain_listed(&mut self.nodes, "nodes", objects);
            retain_listed(&mut self.ingresses, "ingresses", objects);
            retain_listed(&mut self.routing, skiff_routing::RESOURCE, objects);
            retain_listed(&mut self.policies, "networkpolicies", objects);
            retain_listed(&mut self.peers, "peers", objects);
            retain_listed(&mut self.isolation, skiff_routing::isolation::RESOURCE, objects);
        }

        for object in objects {
            match object.resource.as_str() {
                "pods" => set(pods, object, preserve_deletion),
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
                // An entry without a node name is the group itself; its parts are sent separately.
                "peers" if object.name.is_empty() && object.json.is_empty() => {
                    self.peers.remove_namespace(&object.namespace);
                }
                "peers" if object.name.is_empty() => {}
                "peers" => set(&mut self.peers, object, |_, _| ()),
                skiff_routing::isolation::RESOURCE => set(&mut self.isolation, object, |_, _| ()),
                // A resource from a newer server, which this agent does not need.
                _ => {}
            }
        }

        *synced = true;
        *applied_revision = revision;
        self.select_proxy_secrets(&previous_ingresses, &previous_secrets);
        for ((namespace, name), before, after) in previous_slices.differences(&self.slices) {
            if let Some(service) = before.and_then(|slice| service_of(slice, namespace)) {
                self.slices_of.remove(&(service, name.clone()));
            }
            if let Some(service) = after.and_then(|slice| service_of(slice, namespace)) {
                self.slices_of.insert((service, name.clone()));
            }
        }
    }

    /// Updates `proxy_secrets` and its index from the earlier Ingresses and Secrets.
    fn select_proxy_secrets(&mut self, ingresses: &ObjectMap<Ingress>, secrets: &ObjectMap<Secret>) {
        let mut changed: Vec<Key> = secrets.differences(&self.desired.secrets).map(|(key, ..)| key.clone()).collect();
        for ((namespace, name), before, after) in ingresses.differences(&self.ingresses) {
            let [before, after] = [before, after].map(|ingress| {
                let settings = Settings::of(namespace, ingress?.metadata.annotations.as_ref());
                Some(((namespace.clone(), settings.behavior.access.basic?.secret), name.clone()))
            });
            changed.extend(before.iter().chain(&after).map(|(secret, _)| secret.clone()));
            if let Some(entry) = before {
                self.password_users.remove(&entry);
            }
            self.password_users.extend(after);
        }

        for key in changed {
            let first_user = self.password_users.range((key.clone(), String::new())..).next();
            let has_user = first_user.is_some_and(|(secret, _)| *secret == key);
            let is_tls_secret = |secret: &Secret| {
                secret.data.as_ref().is_some_and(|data| data.contains_key("tls.crt") && data.contains_key("tls.key"))
            };
            match self.desired.secrets.get(&key).filter(|secret| has_user || is_tls_secret(secret)) {
                Some(secret) => self.proxy_secrets.insert(key, secret.clone()),
                None => self.proxy_secrets.remove(&key),
            }
        }
    }

    /// The slices of a service, in order of name.
    pub fn slices_of(&self, service: &Key) -> Vec<Arc<EndpointSlice>> {
        let entries = self.slices_of.range((service.clone(), String::new())..);
        let names = entries.take_while(|(owner, _)| owner == service).map(|(_, name)| name);
        names.filter_map(|name| self.slices.get(&(service.0.clone(), name.clone())).cloned()).collect()
    }

    /// Returns the Services that differ in `later`, or whose slices do.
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
    use skiff_json::{Value, json};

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
    fn applies_deltas_and_snapshots() {
        let mut tables = Tables::default();
        assert!(!tables.desired.synced);

        let config_map =
            |data: &str| object("configmaps", "m", "m", Some(json!({"metadata": {}, "data": {"k": data}})));
        tables.apply(
            &[pod("u", false), config_map("1"), object("of a newer server", "x", "x", Some(json!({})))],
            5,
            true,
        );
        tables.apply(&[config_map("2")], 6, false);
        let key = ("a".to_owned(), "m".to_owned());
        let data = |tables: &Tables| tables.desired.config_maps.get(&key).unwrap().data.clone().unwrap()["k"].clone();
        assert_eq!((tables.desired.revision, tables.desired.synced, tables.desired.pods.len()), (6, true, 1));
        assert_eq!(data(&tables), "2");

        let before = tables.clone();
        tables.apply(&[pod("u", false), config_map("2")], 7, true);
        assert_eq!(tables.desired.revision, 7);
        assert!(!tables.desired.affects_pods(&before.desired), "an identical snapshot wakes no subscriber");

        tables.apply(&[object("configmaps", "m", "m", None)], 8, false);
        assert!(tables.desired.config_maps.is_empty() && tables.desired.affects_pods(&before.desired));

        tables.apply(&[config_map("3")], 9, true);
        assert!(tables.desired.pods.is_empty(), "objects missing from the snapshot are removed");
    }

    #[test]
    fn removing_group_removes_its_parts() {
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

        // The group is removed and added again within one update.
        tables.apply(&[part("g", "", None), part("g", "", Some(json!({}))), part("g", "n3", addresses())], 3, false);
        assert_eq!(
            tables.peers.keys().map(|(group, node)| format!("{group} {node}")).collect::<Vec<_>>(),
            ["g n3", "h n1"]
        );
    }

    /// A deletion survives a later pod update or snapshot.
    #[test]
    fn deletion_is_never_reverted() {
        let check = |first: Object, second: Object, is_snapshot: bool, expected: bool| {
            let mut tables = Tables::default();
            tables.apply(&[first], 1, true);
            tables.apply(&[second], 2, is_snapshot);
            let pod = tables.desired.pods.values().next().unwrap();
            assert_eq!(pod.metadata.deletion_timestamp.is_some(), expected);
        };

        for is_snapshot in [false, true] {
            check(pod("u", true), pod("u", false), is_snapshot, true);
            check(pod("u", false), pod("u", true), is_snapshot, true);
            check(pod("u", false), pod("u", false), is_snapshot, false);
            check(pod("u", true), pod("another", false), is_snapshot, false);
        }
    }
}
