//! Tracks the Ingresses that nodes serve. All nodes get the Ingresses, but only the serving nodes get their
//! certificates and passwords.

use super::encode;
use k8s_openapi::api::networking::v1::Ingress;
use skiff_objects::ingress;
use skiff_objects::reads::PodReferences;
use skiff_proto::object_updates::Encoded;
use skiff_routing::annotations::Settings;
use skiff_view::{Key, Resource, View};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The served Ingresses, and the nodes that serve them.
#[derive(Default)]
pub struct Ingresses {
    /// The Secrets that each reads. An empty name stands for the Gateways of that namespace.
    served: BTreeMap<Key, PodReferences>,
    /// The nodes that serve them.
    nodes: BTreeSet<String>,
}

/// A change in the Secrets that nodes read for an Ingress.
#[derive(Debug, PartialEq)]
pub struct Readers {
    pub nodes: Vec<String>,
    pub ingress: Key,
    pub old_reads: PodReferences,
    pub new_reads: PodReferences,
}

impl Ingresses {
    /// Handles a change to an Ingress or its class. Returns the object for agents, and the changed Secret reads.
    pub fn sync_ingress(&mut self, view: &View, key: &Key) -> (Option<Arc<Encoded>>, Vec<Readers>) {
        let served = view.ingresses.get(key).filter(|ingress| view.is_served(ingress));
        let served = served.map(|ingress| without_harmless_annotations(view, key, ingress));
        let served = served.as_ref();

        let settings = Settings::of(&key.namespace, served.and_then(|served| served.metadata.annotations.as_ref()));
        let passwords = settings.behavior.access.basic.as_ref().map(|basic| basic.secret.as_str());
        let secrets = served.map(|served| ingress::secrets(served).chain(passwords));
        let new_reads = secrets.map(|names| names.map(|name| ("secrets", name.to_owned())).collect::<PodReferences>());

        let old_reads = match &new_reads {
            Some(new_reads) => self.served.insert(key.clone(), new_reads.clone()),
            None => self.served.remove(key),
        };
        let old_reads = old_reads.unwrap_or_default();
        let new_reads = new_reads.unwrap_or_default();

        let identity = view.identity_at(&Resource::new("networking.k8s.io", "v1", "ingresses"), key);
        let encoded = served.zip(identity).map(|(served, identity)| encode::ingress(identity, served, &settings));
        let is_changed = old_reads != new_reads;
        let readers =
            Readers { nodes: self.nodes.iter().cloned().collect(), ingress: key.clone(), old_reads, new_reads };
        (encoded, is_changed.then_some(readers).into_iter().collect())
    }

    /// Sets the Secrets that Gateways read.
    pub fn sync_gateways<'s>(&mut self, secrets: impl Iterator<Item = (&'s str, &'s str)>) -> Vec<Readers> {
        let mut reads_by_ingress = BTreeMap::<Key, [PodReferences; 2]>::new();
        let previous = self.served.extract_if(.., |key, _| key.name.is_empty());
        reads_by_ingress.extend(previous.map(|(key, old_reads)| (key, [old_reads, PodReferences::new()])));

        for (namespace, name) in secrets {
            let key = Key::new(namespace, "");
            let secret = ("secrets", name.to_owned());
            self.served.entry(key.clone()).or_default().insert(secret.clone());
            reads_by_ingress.entry(key).or_default()[1].insert(secret);
        }

        let changed = reads_by_ingress.into_iter().filter(|(_, [old_reads, new_reads])| old_reads != new_reads);
        changed
            .map(|(ingress, [old_reads, new_reads])| Readers {
                nodes: self.nodes.iter().cloned().collect(),
                ingress,
                old_reads,
                new_reads,
            })
            .collect()
    }

    /// Handles a node change, which may start or stop its serving.
    pub fn sync_node(&mut self, view: &View, name: &str) -> Vec<Readers> {
        let is_serving = view.nodes.get(&Key::new("", name)).is_some_and(|node| !ingress::ports(node).is_empty());
        let is_changed = if is_serving { self.nodes.insert(name.to_owned()) } else { self.nodes.remove(name) };
        let ingresses = is_changed.then_some(&self.served).into_iter().flatten();
        ingresses
            .map(|(ingress, reads)| {
                let old_reads = if is_serving { PodReferences::new() } else { reads.clone() };
                let new_reads = if is_serving { reads.clone() } else { PodReferences::new() };
                Readers { nodes: vec![name.to_owned()], ingress: ingress.clone(), old_reads, new_reads }
            })
            .collect()
    }
}

/// Agents cannot look up middlewares. COMPAT(0.2): those agents also deny every snippet.
fn without_harmless_annotations(view: &View, key: &Key, ingress: &Ingress) -> Ingress {
    let harmless = skiff_reconcile::harmless::annotations(view, &key.namespace, ingress);
    let mut stripped = ingress.clone();
    if let Some(annotations) = &mut stripped.metadata.annotations {
        annotations.retain(|name, _| !harmless.contains(&name.as_str()));
    }
    stripped
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::{Value, json};

    fn put(view: &mut View, group: &str, plural: &str, key: &Key, object: Option<Value>) {
        let bytes = object.map(|object| object.to_string().into_bytes());
        view.apply(&Resource::new(group, "v1", plural), key, bytes.as_deref()).unwrap();
    }

    /// Only serving nodes get TLS keys, and only for Ingresses of the built-in class.
    #[test]
    fn certificates_go_only_to_serving_nodes() {
        let mut view = View::default();
        let mut ingresses = Ingresses::default();
        let group = "networking.k8s.io";
        let key = Key::new("a", "web");
        let no_reads = PodReferences::new();
        let reads: PodReferences = [("secrets", "tls".to_owned())].into();
        let ports = |ports: &str| Some(json!({"metadata": {"annotations": {ingress::PORTS: ports}}}));
        let class = |controller: &str| Some(json!({"metadata": {}, "spec": {"controller": controller}}));
        let spec = json!({"ingressClassName": "c", "tls": [{"secretName": "tls"}]});

        put(&mut view, "", "nodes", &Key::new("", "n1"), ports("80,443"));
        put(&mut view, "", "nodes", &Key::new("", "n2"), ports(""));
        assert_eq!((ingresses.sync_node(&view, "n1"), ingresses.sync_node(&view, "n2")), (vec![], vec![]));

        put(&mut view, group, "ingresses", &key, Some(json!({"metadata": {"uid": "u"}, "spec": spec})));
        put(&mut view, group, "ingressclasses", &Key::new("", "c"), class("example.com/other"));
        assert!(matches!(ingresses.sync_ingress(&view, &key), (None, readers) if readers.is_empty()));

        put(&mut view, group, "ingressclasses", &Key::new("", "c"), class(ingress::CONTROLLER));
        let (encoded, readers) = ingresses.sync_ingress(&view, &key);
        let change = |node: &str, old_reads: &PodReferences, new_reads: &PodReferences| {
            vec![Readers {
                nodes: vec![node.into()],
                ingress: key.clone(),
                old_reads: old_reads.clone(),
                new_reads: new_reads.clone(),
            }]
        };

        assert!(encoded.is_some());
        assert_eq!(readers, change("n1", &no_reads, &reads));
        put(&mut view, "", "nodes", &Key::new("", "n2"), ports("80,443"));
        assert_eq!(ingresses.sync_node(&view, "n2"), change("n2", &no_reads, &reads));

        put(&mut view, "", "nodes", &Key::new("", "n1"), None);
        assert_eq!(ingresses.sync_node(&view, "n1"), change("n1", &reads, &no_reads));
        put(&mut view, group, "ingresses", &key, None);
        assert_eq!(ingresses.sync_ingress(&view, &key).1, change("n2", &reads, &no_reads));

        let mut sync_gateways = |secrets: &[(&str, &str)]| {
            let readers = ingresses.sync_gateways(secrets.iter().copied()).into_iter();
            readers
                .map(|reader| Readers { ingress: Key::new(reader.ingress.namespace, "web"), ..reader })
                .collect::<Vec<_>>()
        };

        assert_eq!(sync_gateways(&[("a", "tls")]), change("n2", &no_reads, &reads));
        assert_eq!(sync_gateways(&[("a", "tls")]), []);
        assert_eq!(sync_gateways(&[]), change("n2", &reads, &no_reads));
    }

    #[test]
    fn agents_get_no_backend_of_a_restricted_ingress() {
        let mut view = View::default();
        let group = "networking.k8s.io";
        let key = Key::new("a", "web");
        let class = json!({"metadata": {}, "spec": {"controller": ingress::CONTROLLER}});
        put(&mut view, group, "ingressclasses", &Key::new("", "c"), Some(class));

        for (annotation, expected) in [("konghq.com/strip-path", true), ("konghq.com/plugins", false)] {
            let spec = json!({"ingressClassName": "c", "defaultBackend": {"service": {"name": "admin"}}});
            let metadata = json!({"uid": "u", "annotations": {annotation: "x"}});
            put(&mut view, group, "ingresses", &key, Some(json!({"metadata": metadata, "spec": spec})));
            let sent = Ingresses::default().sync_ingress(&view, &key).0.unwrap();
            assert_eq!(String::from_utf8_lossy(&sent.json).contains("admin"), expected);
        }

        // Older agents read only the spec.
        for (name, value, expected) in
            [("whitelist-source-range", "10.0.0.0/8", json!("")), ("canary", "true", json!(null))]
        {
            let spec = json!({"ingressClassName": "c", "defaultBackend": {"service": {"name": "admin"}}});
            let metadata = json!({"uid": "u", "annotations": {format!("nginx.ingress.kubernetes.io/{name}"): value}});
            put(&mut view, group, "ingresses", &key, Some(json!({"metadata": metadata, "spec": spec})));
            let sent = Ingresses::default().sync_ingress(&view, &key).0.unwrap();
            let sent: Value = skiff_json::from_slice(&sent.json).unwrap();
            assert_eq!(sent["spec"]["defaultBackend"]["service"]["name"], expected);
            assert!(sent["metadata"]["annotations"].to_string().contains("admin"), "{sent}");
        }
    }
}
