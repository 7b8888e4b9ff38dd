//! How objects look to agents: encoded once for all of them, and of other nodes only what changes the way to them.

use crate::ways::WIREGUARD_KEY_BYTES;
use bytes::Bytes;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::networking::v1::Ingress;
use serde_json::{Value, json};
use skiff_api::reads::{self, Reads};
use skiff_proto::fleet::Object;
use skiff_proto::news::Encoded;
use skiff_routing::restrictions::Restriction;
use skiff_types::keys::WIREGUARD_KEY;
use skiff_view::{Identity, Key, without};
use std::sync::Arc;

/// The annotation by which nodes know each other's keys, as servers do.
const KEY_HASH: &str = "skiff.dev/node-key-hash";

/// An object as the API has it, but for who wrote which field and these fields of its metadata.
pub fn whole(resource: &'static str, identity: &Identity, json: &[u8], but: &[&str]) -> Arc<Encoded> {
    // What the store gives is an object.
    shown(resource, identity, without(json, &[&["managedFields"], but].concat()).unwrap_or_default())
}

/// A volume, under the name of the claim that is bound to it: by that its pods know it.
pub fn volume(resource: &'static str, claim: &Key, volume: &Identity, json: &[u8]) -> Arc<Encoded> {
    let object = Object {
        resource: resource.into(),
        namespace: claim.namespace.clone(),
        name: claim.name.clone(),
        uid: volume.uid.clone(),
        revision: volume.resource_version.parse().unwrap_or(0),
        json: without(json, &["managedFields"]).unwrap_or_default(),
    };
    Arc::new(object.into())
}

/// The ConfigMaps, Secrets and claims that a pod reads: what its node must know beside it.
pub fn reads(pod: &[u8]) -> Reads {
    let mut reads = reads::of_pod(&serde_json::from_slice::<Value>(pod).unwrap_or_default());
    reads.retain(|(resource, _)| matches!(*resource, "configmaps" | "secrets" | "persistentvolumeclaims"));
    reads
}

/// Of a node what the others need: its addresses, its pods' range, and which key is its own. Its conditions change all the time, and concern nobody else. None until it has said
/// where it is: with thousands of nodes, each change that all of them hear of is a load.
pub fn neighbour(identity: &Identity, node: &Node) -> Option<Arc<Encoded>> {
    let addresses = node.status.as_ref()?.addresses.as_ref().filter(|addresses| !addresses.is_empty())?;
    let mut part = json!({
        "metadata": {"name": identity.key.name},
        "spec": {"podCIDR": node.spec.as_ref().and_then(|spec| spec.pod_cidr.as_ref())},
        "status": {"addresses": addresses},
    });
    if let Some(both) = node.spec.as_ref().and_then(|spec| spec.pod_cidrs.as_ref()).filter(|all| all.len() > 1) {
        part["spec"]["podCIDRs"] = json!(both);
    }
    if let Some(hash) = node.metadata.annotations.as_ref().and_then(|all| all.get(KEY_HASH)) {
        part["metadata"]["annotations"] = json!({KEY_HASH: hash});
    }
    let key = node.metadata.annotations.as_ref().and_then(|all| all.get(WIREGUARD_KEY));
    if let Some(key) = key.filter(|key| key.len() <= WIREGUARD_KEY_BYTES) {
        part["metadata"]["annotations"][WIREGUARD_KEY] = json!(key);
    }
    Some(shown("nodes", identity, part.to_string().into()))
}

/// Of an Ingress what is served by: its status changes with the nodes, and is no news to them.
pub fn ingress(identity: &Identity, ingress: &Ingress) -> Arc<Encoded> {
    let (meta, mut spec) = (&ingress.metadata, ingress.spec.clone());
    let annotations = meta.annotations.iter().flatten().map(|(key, value)| (key.as_str(), value.as_str()));
    if let Some(spec) = spec.as_mut().filter(|_| Restriction::find(annotations).is_some()) {
        // Older agents do not deny these routes. Without a Service they respond with 503.
        let paths = spec.rules.iter_mut().flatten().flat_map(|rule| &mut rule.http).flat_map(|http| &mut http.paths);
        let backends = paths.map(|path| &mut path.backend).chain(&mut spec.default_backend);
        backends.flat_map(|backend| &mut backend.service).for_each(|service| service.name.clear());
    }
    let part = json!({
        "metadata": {
            "name": identity.key.name, "namespace": identity.key.namespace,
            "creationTimestamp": meta.creation_timestamp, "annotations": meta.annotations,
        },
        "spec": spec,
    });
    shown("ingresses", identity, part.to_string().into())
}

/// An object of which agents are told these bytes.
pub fn shown(resource: &'static str, identity: &Identity, json: Bytes) -> Arc<Encoded> {
    let object = Object {
        resource: resource.into(),
        namespace: identity.key.namespace.clone(),
        name: identity.key.name.clone(),
        uid: identity.uid.clone(),
        revision: identity.resource_version.parse().unwrap_or(0),
        json,
    };
    Arc::new(object.into())
}
