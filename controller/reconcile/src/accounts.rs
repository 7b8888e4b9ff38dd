//! Creates the `default` ServiceAccount and the root CA ConfigMap in every namespace.

use crate::action::{Action, Context, Plan};
use crate::{Controller, Reads};
use skiff_json::json;
use skiff_view::{Change, Key, Resource, View};

pub(crate) struct Accounts;

impl Controller for Accounts {
    fn name(&self) -> &'static str {
        "accounts"
    }

    fn reads(&self) -> Reads {
        Reads::Only(&[("", "namespaces"), ("", "serviceaccounts"), ("", "configmaps")])
    }

    fn keys(&self, _: &View, change: &Change) -> Vec<Key> {
        match change.resource.plural.as_str() {
            "namespaces" => vec![change.key.clone()],
            "serviceaccounts" if change.key.name == "default" => vec![Key::new("", &change.key.namespace)],
            "configmaps" if change.key.name == CA_MAP => vec![Key::new("", &change.key.namespace)],
            _ => Vec::new(),
        }
    }

    fn all(&self, view: &View) -> Vec<Key> {
        view.namespaces.iter().map(|(key, _)| key.clone()).collect()
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let mut plan = Plan::default();
        let is_active =
            context.view.namespaces.get(key).is_some_and(|namespace| namespace.metadata.deletion_timestamp.is_none());
        if !is_active {
            return plan;
        }

        let accounts = Resource::new("", "v1", "serviceaccounts");
        if context.view.identity_at(&accounts, &Key::new(&key.name, "default")).is_none() {
            let object = json!({"apiVersion": "v1", "kind": "ServiceAccount",
            "metadata": {"name": "default", "namespace": key.name}});
            plan.push(Action::Create { resource: accounts, object, announce: None });
        }

        let maps = Resource::new("", "v1", "configmaps");
        let map_key = Key::new(&key.name, CA_MAP);
        let data = json!({"ca.crt": context.settings.ca});
        match context.view.config_maps.get(&map_key) {
            None => {
                let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "data": data,
                "metadata": {"name": CA_MAP, "namespace": key.name, "annotations": {
                    "kubernetes.io/description": "Contains a CA bundle that can be used to verify the kube-apiserver when using internal endpoints such as the internal service IP or kubernetes.default.svc. No other usage is guaranteed across distributions of Kubernetes clusters."}}});
                plan.push(Action::Create { resource: maps, object, announce: None });
            }
            Some(map) if map.ca.as_deref() != Some(&context.settings.ca) => {
                plan.push(Action::Change { object: map.identity.clone(), patch: json!({"data": data}) });
            }
            Some(_) => {}
        }

        plan
    }
}

const CA_MAP: &str = "kube-root-ca.crt";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{World, check, object};

    #[test]
    fn creates_default_account_and_ca_config_map() {
        let namespace = || object("v1", "Namespace", "d", json!({}));
        let account = || object("v1", "ServiceAccount", "default", json!({}));
        let map = |ca: &str| object("v1", "ConfigMap", CA_MAP, json!({"data": {"ca.crt": ca}}));
        let create_account = "create serviceaccounts d/default";
        let create_map = "create configmaps d/kube-root-ca.crt";

        check("a new namespace", &World::of([namespace()]), &Accounts, "d", &[create_account, create_map]);
        check("both objects exist", &World::of([namespace(), account(), map("authority")]), &Accounts, "d", &[]);
        check(
            "its account was deleted",
            &World::of([namespace(), map("authority")]),
            &Accounts,
            "d",
            &[create_account],
        );
        check(
            "a different CA",
            &World::of([namespace(), account(), map("old")]),
            &Accounts,
            "d",
            &["update configmaps d/kube-root-ca.crt data.ca.crt=authority"],
        );

        let terminating =
            object("v1", "Namespace", "d", json!({"metadata": {"deletionTimestamp": "1970-01-01T00:00:01Z"}}));
        check("a terminating namespace", &World::of([terminating]), &Accounts, "d", &[]);
        check("no namespace", &World::of([]), &Accounts, "d", &[]);
    }

    #[test]
    fn changes_to_its_objects_enqueue_the_namespace() {
        let mut world = World::of([]);
        let mut affected_keys = |kind: &str, name: &str| {
            let change = world.put(object("v1", kind, name, json!({})));
            world.affected_keys(&Accounts, &change)
        };

        assert_eq!(affected_keys("Namespace", "d"), "d");
        assert_eq!(affected_keys("ServiceAccount", "default"), "d");
        assert_eq!(affected_keys("ServiceAccount", "robot"), "");
        assert_eq!(affected_keys("ConfigMap", CA_MAP), "d");
        assert_eq!(affected_keys("ConfigMap", "settings"), "");
        assert_eq!(affected_keys("Secret", "default"), "(it does not read that)");
    }
}
