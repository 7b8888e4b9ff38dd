//! Token controller: populates Secrets of type `kubernetes.io/service-account-token`. The Secret is deleted with its
//! ServiceAccount, and the token is valid only while the Secret exists.
//!
//! Source: Kubernetes documentation, "Managing Service Accounts", "Manual Secret management for ServiceAccounts".

use crate::action::{Action, Context, Plan};
use crate::{Controller, Reads};
use k8s_openapi::ByteString;
use skiff_json::json;
use skiff_view::{Change, Credential, Key, Purpose, Resource, Secret, View};

pub(crate) struct Credentials;

impl Controller for Credentials {
    fn name(&self) -> &'static str {
        "credentials"
    }

    fn reads(&self) -> Reads {
        Reads::Only(&[("", "secrets"), ("", "serviceaccounts")])
    }

    fn keys(&self, view: &View, change: &Change) -> Vec<Key> {
        match (change.resource.group.as_str(), change.resource.plural.as_str()) {
            ("", "secrets") => vec![change.key.clone()],
            ("", "serviceaccounts") => {
                let secrets = view.secrets.namespace(&change.key.namespace);
                let secrets = secrets.filter(|(_, secret)| {
                    credential(secret).is_some_and(|credential| credential.account == change.key.name)
                });
                secrets.map(|(key, _)| key.clone()).collect()
            }
            _ => Vec::new(),
        }
    }

    fn all(&self, view: &View) -> Vec<Key> {
        view.secrets.iter().filter(|(_, secret)| credential(secret).is_some()).map(|(key, _)| key.clone()).collect()
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let mut plan = Plan::default();
        let Some(secret) = context.view.secrets.get(key) else { return plan };
        let Some(stored) = credential(secret).filter(|_| !secret.identity.deleting) else { return plan };

        let accounts = Resource::new("", "v1", "serviceaccounts");
        let account = context.view.identity_at(&accounts, &Key::new(&key.namespace, &stored.account));
        let uid = account.map(|account| account.uid.clone()).unwrap_or_default();
        let expected_uid = &stored.account_uid;
        // A recreated ServiceAccount with the same name does not inherit the Secret.
        let is_recreated = !expected_uid.is_empty() && *expected_uid != uid;
        if uid.is_empty() || is_recreated {
            plan.push(Action::Delete {
                resource: resource(),
                key: key.clone(),
                uid: secret.identity.uid.clone(),
                resource_version: Some(secret.identity.resource_version.clone()),
                propagation: None,
                grace_seconds: None,
            });
            return plan;
        }

        let ca = if context.settings.ca.is_empty() { &stored.ca } else { &context.settings.ca };
        let desired =
            Credential { account_uid: uid.clone(), namespace: key.namespace.clone(), ca: ca.clone(), ..stored.clone() };

        let text = |text: &str| json!(ByteString(text.into()));
        let data = json!({"namespace": text(&desired.namespace)});
        let mut patch = json!({"metadata": {"annotations": {ACCOUNT_UID: uid}}, "data": data});
        if !context.settings.ca.is_empty() {
            patch["data"]["ca.crt"] = text(ca);
        }

        let object = secret.identity.clone();
        if !stored.has_token {
            plan.push(Action::Sign { object, patch, account: desired.account, account_uid: uid });
        } else if desired != *stored {
            plan.push(Action::Change { object, patch });
        }
        plan
    }
}

const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";

fn resource() -> Resource {
    Resource::new("", "v1", "secrets")
}

fn credential(secret: &Secret) -> Option<&Credential> {
    match &secret.purpose {
        Purpose::Account(credential) => Some(credential),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::action::{Liveness, Settings};
    use jiff::Timestamp;
    use skiff_json::Value;

    const TYPE: &str = "kubernetes.io/service-account-token";
    const ACCOUNT: &str = "kubernetes.io/service-account.name";

    fn planned(account: Option<&str>, secret: Value) -> Vec<Action> {
        let mut view = View::default();
        let mut put = |plural: &str, name: &str, object: Value| {
            let key = Key::new("d", name);
            view.apply(&Resource::new("", "v1", plural), &key, Some(object.to_string().as_bytes())).unwrap();
        };

        if let Some(uid) = account {
            put("serviceaccounts", "robot", json!({"metadata": {"name": "robot", "namespace": "d", "uid": uid}}));
        }

        put("secrets", "s", secret);
        let settings = Settings {
            ca: "authority".into(),
            eviction_grace_ms: 0,
            stateful_failover: Default::default(),
            event_ttl_seconds: 0,
            balancer_pool: Vec::new(),
            virtual_ip: None,
            pod_ranges: vec![crate::PodRange::of([10, 42, 0, 0], 16)],
        };
        let liveness = Liveness::default();
        let context = Context {
            view: &view,
            now: Timestamp::UNIX_EPOCH,
            settings: &settings,
            liveness: &liveness,
            reached: &|_| true,
            usage: &Default::default(),
        };
        Credentials.plan(&context, &Key::new("d", "s")).actions
    }

    fn secret(kind: &str, uid: &str, token: &str) -> Value {
        let mut annotations = json!({ACCOUNT: "robot"});
        if !uid.is_empty() {
            annotations[ACCOUNT_UID] = json!(uid);
        }

        let text = |text: &str| json!(ByteString(text.into()));
        let mut secret = json!({"metadata": {"name": "s", "namespace": "d", "uid": "s1", "annotations": annotations}, "type": kind, "data": {}});

        if !token.is_empty() {
            secret["data"] = json!({"token": text(token), "ca.crt": text("authority"), "namespace": text("d")});
        }

        secret
    }

    #[test]
    fn populates_secret_once_and_deletes_it_with_account() {
        let check = |case: &str, account: Option<&str>, secret: Value, expected: &str| {
            let actions = planned(account, secret);
            let verbs: Vec<&str> = actions
                .iter()
                .map(|action| match action {
                    Action::Sign { .. } => "sign",
                    Action::Change { .. } => "update",
                    Action::Delete { .. } => "delete",
                    _ => "other",
                })
                .collect();

            assert_eq!(verbs.join(","), expected, "{case}");
        };

        check("a new Secret", Some("a1"), secret(TYPE, "", ""), "sign");
        check("its service account was recreated", Some("a2"), secret(TYPE, "a1", "t"), "delete");
        check("its account is gone", None, secret(TYPE, "a1", "t"), "delete");
        check("no such account", None, secret(TYPE, "", ""), "delete");
        check("fully populated", Some("a1"), secret(TYPE, "a1", "t"), "");
        check("its token was removed", Some("a1"), secret(TYPE, "a1", ""), "sign");
        check("a user-supplied token", Some("a1"), secret(TYPE, "", "t"), "update");
        check("another type", None, secret("Opaque", "", ""), "");

        let mut old = secret(TYPE, "a1", "t");
        old["data"]["ca.crt"] = json!(ByteString("another".into()));
        check("a different CA", Some("a1"), old, "update");

        let mut terminating = secret(TYPE, "a1", "t");
        terminating["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        check("a terminating Secret", None, terminating, "");

        let [Action::Sign { patch, account, account_uid, .. }] = &planned(Some("a1"), secret(TYPE, "", ""))[..] else {
            panic!()
        };
        assert_eq!((account.as_str(), account_uid.as_str()), ("robot", "a1"));
        assert_eq!(patch["metadata"]["annotations"][ACCOUNT_UID], "a1");
        assert_eq!(patch["data"]["namespace"], json!(ByteString("d".into())));
    }
}
