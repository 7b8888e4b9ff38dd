//! Index of the objects that each node's pods reference, for the Node authorizer.
//!
//! Source of the edges: Kubernetes documentation, "Using Node Authorization". A mirror pod adds no edges, because its
//! node created it.

use crate::storage::keys;
use crate::storage::objects::ObjectStore;
use crate::storage::peek::peek;
use crate::storage::watch_cache::{Index, WatchCache};
use skiff_api::status::Status;
use skiff_daemon::tasks::TaskResult;
use skiff_json::Value;
use skiff_objects::reads;
use skiff_types::meta;
use std::collections::HashMap;

const MIRROR: &str = "kubernetes.io/config.mirror";

/// Resource, namespace, name.
type Object = (&'static str, String, String);

/// A pod that is bound to a node.
struct BoundPod {
    node: String,
    uid: String,
    generation: i64,
    /// The referenced objects, including the pod itself.
    uses: Box<[Object]>,
}

impl BoundPod {
    /// Whether the pod's references are unchanged. Its generation counts changes to its spec.
    fn is_same(&self, pod: &Value) -> bool {
        self.generation > 0
            && self.generation == meta::generation(pod)
            && self.uid == meta::uid(pod)
            && self.node == meta::str_at(pod, &["spec", "nodeName"])
            && pod["status"]["resourceClaimStatuses"].is_null()
    }
}

#[derive(Default)]
pub struct PodGraph {
    /// By `namespace/name`.
    pods: HashMap<String, BoundPod>,
    /// By node: how many of its pods use an object.
    nodes: HashMap<String, HashMap<Object, usize>>,
}

impl PodGraph {
    pub fn uses(&self, node: &str, resource: &'static str, namespace: &str, name: &str) -> bool {
        let object = (resource, namespace.to_string(), name.to_string());
        self.nodes.get(node).is_some_and(|ref_counts| ref_counts.contains_key(&object))
    }

    fn remove_pod(&mut self, key: &str) {
        let Some(BoundPod { node, uses, .. }) = self.pods.remove(key) else { return };
        let Some(ref_counts) = self.nodes.get_mut(&node) else { return };

        for object in &uses {
            if let Some(count) = ref_counts.get_mut(object) {
                *count = count.saturating_sub(1);
                if *count == 0 {
                    ref_counts.remove(object);
                }
            }
        }

        if ref_counts.is_empty() {
            self.nodes.remove(&node);
        }
    }
}

impl Index for PodGraph {
    fn apply(&mut self, key: &str, object: Option<&[u8]>) {
        // A pod without a node has no edges, and searching is faster than parsing.
        let may_be_bound = |json: &&[u8]| str::from_utf8(json).is_ok_and(|text| text.contains("\"nodeName\""));
        let pod = object.filter(may_be_bound).map(peek);
        if self.pods.get(key).zip(pod.as_ref()).is_some_and(|(bound, pod)| bound.is_same(pod)) {
            return;
        }

        let node = pod.as_ref().map(|pod| meta::str_at(pod, &["spec", "nodeName"]).to_string()).unwrap_or_default();
        self.remove_pod(key);
        let Some(pod) = pod else { return };
        let Some((namespace, _)) = key.split_once('/') else { return };
        if node.is_empty() {
            return;
        }

        let uses: Box<[Object]> = used_by(namespace, &pod).into();
        let ref_counts = self.nodes.entry(node.clone()).or_default();
        for object in &uses {
            *ref_counts.entry(object.clone()).or_default() += 1;
        }

        let uid = meta::uid(&pod).to_owned();
        let generation = meta::generation(&pod);
        self.pods.insert(key.to_string(), BoundPod { node, uid, generation, uses });
    }
}

/// The pod and all objects that it references.
pub fn used_by(namespace: &str, pod: &Value) -> Vec<Object> {
    let pod_reference = ("pods", namespace.to_string(), meta::name(pod).to_string());
    let references = match meta::annotation(pod, MIRROR) {
        Some(_) => Default::default(),
        None => reads::of_pod(pod),
    };
    let references = references.into_iter().map(|(resource, name)| (resource, namespace.to_string(), name));
    std::iter::once(pod_reference).chain(references).collect()
}

/// The graph, updated by a store watch.
#[derive(Clone, Default)]
pub struct PodGraphCache(WatchCache<PodGraph>);

impl PodGraphCache {
    pub fn is_synced(&self) -> bool {
        self.0.is_synced()
    }

    pub async fn follow(self, store: ObjectStore) -> TaskResult {
        self.0.follow(store, keys::prefix_of("", "pods")).await
    }

    /// Namespace and name of the PVCs that the node's pods use.
    pub fn claims(&self, node: &str) -> Vec<(String, String)> {
        self.0.with(|graph| {
            let ref_counts = graph.nodes.get(node).into_iter().flat_map(HashMap::keys);
            let claims = ref_counts.filter(|(resource, ..)| *resource == "persistentvolumeclaims");
            claims.map(|(_, namespace, name)| (namespace.clone(), name.clone())).collect()
        })
    }

    /// Whether a pod on the node uses the object. Catches up with all acknowledged writes before returning false.
    pub async fn uses(
        &self,
        store: &ObjectStore,
        node: &str,
        resource: &'static str,
        namespace: &str,
        name: &str,
    ) -> Result<bool, Status> {
        if self.0.with(|graph| graph.uses(node, resource, namespace, name)) {
            return Ok(true);
        }
        self.0.catch_up(store).await?;
        Ok(self.0.with(|graph| graph.uses(node, resource, namespace, name)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn node_can_read_objects_its_pods_reference() {
        let mut graph = PodGraph::default();
        let pod = |node: &str, secret: &str| {
            json!({"metadata": {"name": "p"}, "spec": {
                "nodeName": node, "serviceAccountName": "app",
                "volumes": [
                    {"name": "v", "secret": {"secretName": secret}}, {"projected": {"sources": [{"configMap": {"name": "c1"}}]}},
                    {"name": "e", "ephemeral": {"volumeClaimTemplate": {}}}, {"persistentVolumeClaim": {"claimName": "d"}},
                ],
                "containers": [{"env": [{"valueFrom": {"secretKeyRef": {"name": "s2"}}}], "envFrom": [{"configMapRef": {"name": "c2"}}]}],
            }})
        };

        let put = |graph: &mut PodGraph, key: &str, pod: Option<Value>| {
            graph.apply(key, pod.map(|p| p.to_string().into_bytes()).as_deref());
        };
        put(&mut graph, "a/p", Some(pod("n1", "s1")));
        put(&mut graph, "a/q", Some(pod("n1", "s3")));
        let check = |graph: &PodGraph, resource, name, expected| {
            assert_eq!(graph.uses("n1", resource, "a", name), expected, "{resource} {name}");
        };

        for (resource, name) in [
            ("pods", "p"),
            ("secrets", "s1"),
            ("secrets", "s2"),
            ("secrets", "s3"),
            ("configmaps", "c1"),
            ("configmaps", "c2"),
            ("serviceaccounts", "app"),
            ("persistentvolumeclaims", "d"),
            ("persistentvolumeclaims", "p-e"),
        ] {
            check(&graph, resource, name, true);
            assert!(
                !graph.uses("n2", resource, "a", name) && !graph.uses("n1", resource, "b", name),
                "{resource} {name}"
            );
        }

        check(&graph, "secrets", "c1", false);
        put(&mut graph, "a/p", Some(pod("n1", "other")));
        check(&graph, "secrets", "s1", false);

        put(&mut graph, "a/p", None);
        check(&graph, "secrets", "s2", true);

        put(&mut graph, "a/q", None);
        check(&graph, "secrets", "s2", false);
        assert!(graph.nodes.is_empty() && graph.pods.is_empty());

        let mut mirror = pod("n1", "s1");
        meta::set_annotation(&mut mirror, MIRROR, "x");
        put(&mut graph, "a/m", Some(mirror));
        check(&graph, "pods", "p", true);
        check(&graph, "secrets", "s1", false);
    }
}
