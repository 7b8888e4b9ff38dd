//! The extension of a kubeconfig's cluster that lists all of its servers. kubectl preserves it, and does not use it.

use serde::{Deserialize, Serialize};
use skiff_json::{Value, json};
use skiff_types::meta;

const NAME: &str = "skiff-servers";

/// All addresses are `host:port`.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServerList {
    pub servers: Vec<String>,
    /// Other addresses of the same cluster, such as its DNS name.
    pub aliases: Vec<String>,
}

impl ServerList {
    /// Reads the `cluster` of a kubeconfig's entry. The list is empty if the extension is missing or malformed.
    pub fn of(cluster: &Value) -> ServerList {
        let entry = meta::list_at(cluster, &["extensions"]).iter().find(|entry| entry["name"] == NAME);
        entry.and_then(|entry| skiff_json::from_value(entry["extension"].clone()).ok()).unwrap_or_default()
    }

    /// Replaces the list in a `cluster`, and leaves its other extensions.
    pub fn write_to(&self, cluster: &mut Value) {
        let others = meta::list_at(cluster, &["extensions"]).iter().filter(|entry| entry["name"] != NAME);
        cluster["extensions"] = others.cloned().chain([json!({"name": NAME, "extension": self})]).collect();
    }

    /// The servers that may stand in for the kubeconfig's `server`.
    ///
    /// An unknown address gets none. The user may have pointed the file at a restored copy, which has the same CA, and
    /// a command for the copy must not reach the original.
    pub(crate) fn behind(&self, origin: &str) -> &[String] {
        let is_known = self.servers.iter().chain(&self.aliases).any(|host| host.eq_ignore_ascii_case(origin));
        if is_known { &self.servers } else { &[] }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_applies_only_to_the_addresses_that_it_was_written_for() {
        let list = ServerList { servers: vec!["192.0.2.1:6443".into()], aliases: vec!["k.example:6443".into()] };

        for (origin, expected) in
            [("192.0.2.1:6443", 1), ("K.example:6443", 1), ("192.0.2.9:6443", 0), ("k.example:1", 0)]
        {
            assert_eq!(list.behind(origin).len(), expected, "{origin}");
        }
    }

    #[test]
    fn a_new_list_replaces_only_the_old_one() {
        let mut cluster = json!({"extensions": [{"name": NAME, "extension": {"servers": 7}}, {"name": "other"}]});
        assert_eq!(ServerList::of(&cluster), ServerList::default());

        let list = ServerList { servers: vec!["192.0.2.1:6443".into()], aliases: Vec::new() };
        list.write_to(&mut cluster);

        assert_eq!(ServerList::of(&cluster), list);
        assert_eq!(meta::list_at(&cluster, &["extensions"]).len(), 2);
    }
}
