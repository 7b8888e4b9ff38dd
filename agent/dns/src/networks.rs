//! What the Services of Compose projects add to cluster DNS: names with dots, stable addresses, resolvers, and the
//! networks on which projects share their names.
//!
//! Any namespace can claim a shared network, so only single labels cross one. A name with dots could shadow a public
//! one, and resolves in another namespace only if that namespace has a Service that joins it with the name's.

use imbl::{OrdMap, OrdSet};
use k8s_openapi::api::core::v1::Service;
use skiff_compose_proto::annotations::{ADDRESSES, FULL_NAME, JOINED_WITH, NETWORKS, OWN_NETWORKS, RESOLVERS};
use std::sync::Arc;

/// Bounds each list of a Service, and the joins of a namespace that one query follows.
const ITEMS_MAX: usize = 32;
const JOINS_MAX: usize = 256;

/// Namespace and name of a Service.
type Key = (String, String);

/// The annotations of one name.
#[derive(Debug, PartialEq)]
pub struct Member {
    shared_networks: Vec<String>,
    /// COMPAT(0.3): that release's `skiff compose` did not record them.
    own_networks: Option<Vec<String>>,
    full_name: Option<String>,
    pub addresses: Vec<String>,
    pub resolvers: Vec<String>,
}

impl Member {
    fn of(service: &Service) -> Option<Member> {
        let list = |key| {
            let items = annotation(service, key)?.split_terminator(',');
            Some(items.take(ITEMS_MAX).map(str::to_owned).collect())
        };

        Some(Member {
            shared_networks: list(NETWORKS)?,
            own_networks: list(OWN_NETWORKS),
            full_name: annotation(service, FULL_NAME).map(str::to_ascii_lowercase),
            addresses: list(ADDRESSES).unwrap_or_default(),
            resolvers: list(RESOLVERS).unwrap_or_default(),
        })
    }

    fn is_on(&self, network: &String) -> bool {
        self.shared_networks.contains(network) || self.own_networks.as_ref().is_none_or(|own| own.contains(network))
    }
}

fn annotation<'s>(service: &'s Service, key: &str) -> Option<&'s str> {
    service.metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Networks {
    /// It includes Services without endpoints.
    services: OrdMap<Key, Arc<Member>>,
    /// Name, shared network and namespace.
    names: OrdSet<(String, String, String)>,
    /// Namespace, full name and Service.
    full_names: OrdSet<(String, String, String)>,
    /// The network and the other namespace, by the Service that records a join.
    joins: OrdMap<Key, (String, String)>,
}

impl Networks {
    /// Updates a Service from its annotations. `None` removes it.
    pub fn set(&mut self, namespace: &str, name: &str, service: Option<&Service>) {
        let key = (namespace.to_owned(), name.to_owned());
        let shared_entry = |network: &String| (name.to_owned(), network.clone(), namespace.to_owned());
        let full_entry = |full_name: &String| (namespace.to_owned(), full_name.clone(), name.to_owned());

        match service.and_then(|service| annotation(service, JOINED_WITH)?.split_once('/')) {
            Some((network, other)) => self.joins.insert(key.clone(), (network.to_owned(), other.to_owned())),
            None => self.joins.remove(&key),
        };

        if let Some(previous) = self.services.remove(&key) {
            for network in &previous.shared_networks {
                self.names.remove(&shared_entry(network));
            }
            if let Some(full_name) = &previous.full_name {
                self.full_names.remove(&full_entry(full_name));
            }
        }

        let Some(member) = service.and_then(Member::of) else { return };
        self.names.extend(member.shared_networks.iter().map(shared_entry));
        self.full_names.extend(member.full_name.iter().map(full_entry));
        self.services.insert(key, Arc::new(member));
    }

    pub fn is_empty(&self) -> bool {
        self.services.is_empty()
    }

    pub fn get(&self, key: &Key) -> Option<&Member> {
        self.services.get(key).map(|member| &**member)
    }

    /// The Services that a name may stand for in a namespace, best first. A project's own name never leads elsewhere,
    /// even while its service is down.
    pub fn candidates(&self, namespace: &str, name: &str) -> Vec<Key> {
        if let Some(own) = self.in_namespace(namespace, name) {
            return vec![own];
        }

        let joined = self.joins_of(namespace).filter_map(|(network, other)| {
            self.in_namespace(other, name).filter(|key| self.get(key).is_some_and(|member| member.is_on(network)))
        });

        let label = name.replace('_', "-");
        let offers = self.names.range((label.clone(), String::new(), String::new())..);
        let shared = offers
            .take_while(|(other, ..)| *other == label)
            .filter(|(_, network, owner)| self.is_member(namespace, network) && self.trusts(namespace, network, owner))
            .map(|(.., owner)| (owner.clone(), label.clone()));
        joined.chain(shared).collect()
    }

    /// The network and the other namespace of each join.
    fn joins_of<'n>(&'n self, namespace: &'n str) -> impl Iterator<Item = &'n (String, String)> {
        let joins = self.joins.range((namespace.to_owned(), String::new())..);
        joins.take_while(move |(key, _)| key.0 == namespace).take(JOINS_MAX).map(|(_, join)| join)
    }

    /// On a network that belongs to a project, only the namespaces that it has admitted offer names.
    fn trusts(&self, namespace: &str, network: &str, offering: &str) -> bool {
        let mut owners = self.joins_of(namespace).filter(|(joined, _)| joined == network);
        owners.all(|(_, owner)| self.joins_of(owner).any(|(joined, other)| joined == network && other == offering))
    }

    fn in_namespace(&self, namespace: &str, name: &str) -> Option<Key> {
        let by_label = (namespace.to_owned(), name.replace('_', "-"));
        if self.services.contains_key(&by_label) {
            return Some(by_label);
        }

        let (found_namespace, found_name, service) =
            self.full_names.range((namespace.to_owned(), name.to_owned(), String::new())..).next()?;
        (found_namespace == namespace && found_name == name).then(|| (namespace.to_owned(), service.clone()))
    }

    fn is_member(&self, namespace: &str, network: &String) -> bool {
        let services = self.services.range((namespace.to_owned(), String::new())..);
        services.take_while(|(key, _)| key.0 == namespace).any(|(_, member)| member.shared_networks.contains(network))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::{Value, json};

    fn networks(services: &[(&str, &str, Value)]) -> Networks {
        let mut networks = Networks::default();
        for (namespace, name, annotations) in services {
            let service = skiff_json::from_value(json!({"metadata": {"annotations": annotations}})).unwrap();
            networks.set(namespace, name, Some(&service));
        }
        networks
    }

    fn first(networks: &Networks, client: &str, name: &str) -> String {
        let candidates = networks.candidates(client, name);
        candidates.first().map(|(namespace, service)| format!("{namespace}/{service}")).unwrap_or_default()
    }

    #[test]
    fn only_single_labels_cross_shared_networks() {
        let mut networks = networks(&[
            ("a", "wiki", json!({NETWORKS: "front"})),
            ("a", "db", json!({NETWORKS: "front"})),
            ("a", "cache", json!({NETWORKS: ""})),
            ("a", "example-org", json!({NETWORKS: "front", FULL_NAME: "example.org"})),
            ("b", "db", json!({NETWORKS: "front"})),
            ("c", "app", json!({NETWORKS: ""})),
        ]);

        for (client, name, expected) in [
            ("b", "wiki", "a/wiki"),
            ("b", "db", "b/db"),
            ("b", "cache", ""),
            ("c", "wiki", ""),
            ("a", "example.org", "a/example-org"),
            ("a", "www.example.org", ""),
            ("b", "example.org", ""),
        ] {
            assert_eq!(first(&networks, client, name), expected, "{client} {name}");
        }

        networks.set("a", "wiki", None);
        networks.set("a", "example-org", None);
        assert_eq!(first(&networks, "b", "wiki"), "");
        assert_eq!(first(&networks, "a", "example.org"), "");
    }

    #[test]
    fn a_project_resolves_only_the_namespaces_that_it_is_joined_with() {
        let networks = networks(&[
            ("shop", "web", json!({NETWORKS: "", OWN_NETWORKS: "shop-default", FULL_NAME: "web.shop"})),
            ("shop", "db", json!({NETWORKS: "", OWN_NETWORKS: "shop-back"})),
            ("shop", "join", json!({JOINED_WITH: "shop-default/blog"})),
            ("blog", "proxy", json!({NETWORKS: "shop-default", OWN_NETWORKS: ""})),
            ("blog", "cache", json!({NETWORKS: "", OWN_NETWORKS: "blog-default"})),
            ("blog", "join", json!({JOINED_WITH: "shop-default/shop"})),
            ("wiki", "pages", json!({NETWORKS: "shop-default"})),
            ("shop", "join-wiki", json!({JOINED_WITH: "shop-default/wiki"})),
            ("stranger", "mail", json!({NETWORKS: "shop-default"})),
        ]);

        for (client, name, expected) in [
            ("blog", "web", "shop/web"),
            ("blog", "web.shop", "shop/web"),
            ("blog", "db", ""),
            ("blog", "pages", "wiki/pages"),
            ("blog", "mail", ""),
            ("shop", "proxy", "blog/proxy"),
            ("shop", "cache", ""),
            ("shop", "mail", ""),
        ] {
            assert_eq!(first(&networks, client, name), expected, "{client} {name}");
        }
    }
}
