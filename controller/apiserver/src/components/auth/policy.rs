//! In-memory cache of RBAC roles and bindings ([`Policy`]), updated by a watch.
//!
//! The cache may lag by milliseconds. It can allow a request directly, but catches up with the store before a denial.

use super::rbac::{Attributes, Decision, Policy, PolicyKind, RoleRef, Rule};
use super::user::{MASTERS, UserInfo};
use crate::storage::keys;
use crate::storage::objects::ObjectStore;
use crate::storage::watch_cache::{Index, WatchCache};
use skiff_api::status::Status;
use skiff_daemon::tasks::TaskResult;
use std::sync::Arc;

const GROUP: &str = "rbac.authorization.k8s.io";

impl Index for Policy {
    fn apply(&mut self, key: &str, object: Option<&[u8]>) {
        let Some((resource, id)) = key.split_once('/') else { return };
        let (namespace, name) = match resource {
            "roles" | "rolebindings" => id.split_once('/').unwrap_or(("", id)),
            _ => ("", id),
        };
        let kind = match resource {
            "roles" | "clusterroles" => PolicyKind::Role,
            "rolebindings" | "clusterrolebindings" => PolicyKind::Binding,
            // A custom kind in this group must not grant anything.
            _ => return,
        };

        let object = object.and_then(|value| skiff_json::from_slice(value).ok());
        self.update(kind, namespace, name, object.as_ref());
    }
}

#[derive(Clone, Default)]
pub struct PolicyCache {
    policy: WatchCache<Policy>,
}

impl PolicyCache {
    pub fn is_synced(&self) -> bool {
        self.policy.is_synced()
    }

    /// Catches up with all writes acknowledged so far on any server, without reading objects.
    pub async fn refresh(&self, store: &ObjectStore) -> Result<(), Status> {
        self.policy.catch_up(store).await
    }

    /// Is notified after each change of the policy, and whenever the cache catches up.
    pub fn changes(&self) -> tokio::sync::watch::Receiver<skiff_store::Revision> {
        self.policy.reached()
    }

    /// Watches the store until it stops.
    pub async fn follow(self, store: ObjectStore) -> TaskResult {
        self.policy.follow(store, format!("{}{GROUP}/", keys::ROOT)).await
    }

    pub fn decide(&self, user: &UserInfo, attributes: &Attributes) -> Decision {
        self.policy.with(|policy| policy.decide(user, attributes))
    }

    pub fn allows(&self, user: &UserInfo, attributes: &Attributes) -> bool {
        user.is_in(MASTERS) || matches!(self.decide(user, attributes), Decision::Allow(_))
    }

    pub fn rules_for(&self, user: &UserInfo, namespace: &str) -> (Vec<Rule>, Vec<String>) {
        self.policy.with(|policy| policy.rules_for(user, namespace))
    }

    /// The user's rules, truncated to about `bytes_max`.
    pub fn first_rules_for(&self, user: &UserInfo, namespace: &str, bytes_max: usize) -> (Vec<Rule>, Vec<String>) {
        self.policy.with(|policy| policy.first_rules_for(user, namespace, bytes_max))
    }

    pub fn rules_of_role(&self, role: &RoleRef, namespace: &str) -> Option<Arc<Vec<Rule>>> {
        self.policy.with(|policy| policy.rules_of_role(role, namespace))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;
    use skiff_store::{Op, Store, Txn};

    /// A denial does not re-read the roles, and always reflects acknowledged writes.
    #[tokio::test]
    async fn a_storm_of_denials_reads_the_roles_once() {
        let store = ObjectStore::from(Store::in_memory().await);
        let cache = PolicyCache::default();
        let following = tokio::spawn(cache.clone().follow(store.clone()));
        let put = async |key: String, value: skiff_json::Value| {
            store.txn(Txn::of(Op::put(key.into_bytes(), value.to_string().into_bytes()))).await.unwrap();
        };

        let attributes = |name: &str| Attributes {
            verb: "get".into(),
            resource: "pods".into(),
            namespace: "a".into(),
            name: name.into(),
            ..Default::default()
        };

        let root = format!("{}{GROUP}/", keys::ROOT);
        let role = json!({"rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]}]});
        put(format!("{root}roles/a/r"), role).await;

        for round in 0..300 {
            put(format!("{}core/pods/a/p{round}", keys::ROOT), json!({})).await;
            let user = UserInfo::new(format!("u{round}"), []);
            cache.refresh(&store).await.unwrap();
            assert!(!cache.allows(&user, &attributes("p")), "{round}");
            if round % 10 == 0 {
                let binding = json!({"roleRef": {"kind": "Role", "name": "r"}, "subjects": [{"kind": "User", "name": user.name}]});
                put(format!("{root}rolebindings/a/b{round}"), binding).await;
                cache.refresh(&store).await.unwrap();
                assert!(cache.allows(&user, &attributes("p")), "the binding {round} was acknowledged");
            }
        }

        assert_eq!(cache.policy.loads(), 1);
        following.abort();
    }
}
