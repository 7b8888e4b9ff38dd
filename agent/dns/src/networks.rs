//! The Services of Compose projects, and the networks on which projects share their names.

use imbl::{OrdMap, OrdSet};

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Networks {
    /// The shared networks of each Service, by namespace and name. It includes Services without endpoints.
    services: OrdMap<(String, String), Vec<String>>,
    /// Name, network and namespace.
    names: OrdSet<(String, String, String)>,
}

impl Networks {
    /// Updates a Service from its annotation. `None` removes it.
    pub fn set(&mut self, namespace: &str, name: &str, annotation: Option<&str>) {
        let key = (namespace.to_owned(), name.to_owned());
        for network in self.services.remove(&key).unwrap_or_default() {
            self.names.remove(&(name.to_owned(), network, namespace.to_owned()));
        }

        let Some(annotation) = annotation else { return };
        let networks: Vec<_> = annotation.split_terminator(',').take(NETWORKS_MAX).map(str::to_owned).collect();
        for network in &networks {
            self.names.insert((name.to_owned(), network.clone(), namespace.to_owned()));
        }
        self.services.insert(key, networks);
    }

    pub fn contains(&self, key: &(String, String)) -> bool {
        self.services.contains_key(key)
    }

    /// The namespaces that offer `name` to `namespace`. A project's own name never leads elsewhere, even while its
    /// service is down.
    pub fn owners<'a>(&'a self, namespace: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> {
        let is_member = move |network: &String| {
            let services = self.services.range((namespace.to_owned(), String::new())..);
            services.take_while(|(key, _)| key.0 == namespace).any(|(_, networks)| networks.contains(network))
        };

        let is_own = self.contains(&(namespace.to_owned(), name.to_owned()));
        self.names
            .range((name.to_owned(), String::new(), String::new())..)
            .take_while(move |(other, ..)| other == name && !is_own)
            .filter(move |(_, network, _)| is_member(network))
            .map(|(.., owner)| owner.as_str())
    }
}

/// Bounds the index entries of one Service.
const NETWORKS_MAX: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_cross_only_shared_networks() {
        let mut networks = Networks::default();
        for (namespace, name, shared) in
            [("a", "wiki", "front"), ("a", "db", "front"), ("a", "cache", ""), ("b", "db", "front"), ("c", "app", "")]
        {
            networks.set(namespace, name, Some(shared));
        }

        for (client, name, owner) in
            [("b", "wiki", Some("a")), ("b", "db", None), ("b", "cache", None), ("c", "wiki", None)]
        {
            assert_eq!(networks.owners(client, name).next(), owner, "{client} {name}");
        }
        networks.set("a", "wiki", None);
        assert_eq!(networks.owners("b", "wiki").next(), None);
    }
}
