//! The cluster's service account keys as the store records them, and the steps of a rotation.

use serde::{Deserialize, Serialize};

/// Private keys in PKCS#8 PEM. Tokens of all of them are valid.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct KeyPlan {
    pub signing: String,
    /// When `signing` started to sign (RFC 3339); `None` for the cluster's first key.
    pub since: Option<String>,
    /// The key that signs once every server accepts it.
    pub next: Option<String>,
    pub previous: Vec<String>,
}

impl KeyPlan {
    /// The plan of a cluster that has none in its store, from a server's keys.
    pub fn of(mut keys: Vec<String>) -> KeyPlan {
        KeyPlan { signing: keys.remove(0), previous: keys, ..KeyPlan::default() }
    }

    /// All keys, starting with the one that signs.
    pub fn keys(&self) -> Vec<String> {
        [&self.signing].into_iter().chain(&self.next).chain(&self.previous).cloned().collect()
    }

    /// The plan in which the next key signs, if there is one.
    pub fn promoted(&self, now: String) -> Option<KeyPlan> {
        let previous = [&self.signing].into_iter().chain(&self.previous).cloned().collect();
        Some(KeyPlan { signing: self.next.clone()?, since: Some(now), next: None, previous })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_accepted_before_it_signs_and_after() {
        let first = KeyPlan::of(vec!["b".into(), "a".into()]);
        assert!(first.promoted("now".into()).is_none());

        let started = KeyPlan { next: Some("c".into()), ..first };
        assert_eq!(started.keys(), ["b", "c", "a"]);
        assert_eq!(started.promoted("now".into()).unwrap().keys(), ["c", "b", "a"]);
    }
}
