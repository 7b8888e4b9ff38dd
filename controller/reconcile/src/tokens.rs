//! Deletes expired join token Secrets. This is only cleanup, because authentication checks expiry itself. Expired
//! tokens are retained for a while, so that a client gets an "expired" error instead of "unknown token".
//!
//! Source of the format: Kubernetes documentation, "Authenticating with Bootstrap Tokens".

use crate::action::{Action, Context, Plan};
use crate::clock::after;
use crate::{Controller, Reads};
use jiff::SignedDuration;
use skiff_view::{Change, Key, Purpose, Resource, View};

pub(crate) struct Tokens;

impl Controller for Tokens {
    fn name(&self) -> &'static str {
        "tokens"
    }

    fn reads(&self) -> Reads {
        Reads::Only(&[("", "secrets")])
    }

    fn keys(&self, _: &View, change: &Change) -> Vec<Key> {
        let is_secret = change.resource.plural == "secrets" && change.resource.group.is_empty();
        if is_secret && change.key.namespace == NAMESPACE && !change.gone {
            vec![change.key.clone()]
        } else {
            Vec::new()
        }
    }

    fn all(&self, view: &View) -> Vec<Key> {
        let secrets = view.secrets.namespace(NAMESPACE);
        secrets
            .filter(|(_, secret)| matches!(secret.purpose, Purpose::Join { .. }))
            .map(|(key, _)| key.clone())
            .collect()
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let mut plan = Plan::default();
        let Some(secret) = context.view.secrets.get(key) else { return plan };
        // A token without an expiry stays. One with an invalid expiry is unusable, but is left for an operator to
        // inspect.
        let Purpose::Join { expires: Some(expires_at) } = secret.purpose else { return plan };

        let delete_at = after(expires_at, RETENTION);
        if context.now < delete_at {
            plan.requeue_at(delete_at);
            return plan;
        }

        plan.push(Action::Delete {
            resource: Resource::new("", "v1", "secrets"),
            key: key.clone(),
            uid: secret.identity.uid.clone(),
            resource_version: Some(secret.identity.resource_version.clone()),
            propagation: None,
            grace_seconds: None,
        });
        plan
    }
}

const NAMESPACE: &str = "kube-system";
/// How long an expired token is retained.
const RETENTION: SignedDuration = SignedDuration::from_hours(1);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::action::{Liveness, Settings};
    use skiff_json::json;

    const TYPE: &str = "bootstrap.kubernetes.io/token";

    #[test]
    fn deletes_expired_tokens() {
        let check = |kind: &str, expiration: Option<&str>, deleted: bool, requeued: bool| {
            let mut view = View::default();
            let mut secret =
                json!({"metadata": {"name": "t", "namespace": NAMESPACE, "uid": "u"}, "type": kind, "data": {}});

            if let Some(expiration) = expiration {
                secret["data"]["expiration"] = json!(k8s_openapi::ByteString(expiration.into()));
            }
            let key = Key::new(NAMESPACE, "t");
            view.apply(&Resource::new("", "v1", "secrets"), &key, Some(secret.to_string().as_bytes())).unwrap();
            let settings = Settings {
                ca: String::new(),
                eviction_grace_ms: 0,
                stateful_failover: Default::default(),
                event_ttl_seconds: 0,
                balancer_pool: Vec::new(),
                virtual_ip: None,
                pod_ranges: vec![crate::PodRange::of([10, 42, 0, 0], 16)],
            };
            let now = "2026-01-01T00:00:00Z".parse().unwrap();
            let plan = Tokens.plan(
                &Context {
                    view: &view,
                    now,
                    settings: &settings,
                    liveness: &Liveness::default(),
                    reached: &|_| true,
                    usage: &Default::default(),
                },
                &key,
            );
            let deletes = plan.actions.iter().any(|a| matches!(a, Action::Delete { .. }));

            assert_eq!((deletes, plan.again_at.is_some()), (deleted, requeued), "{kind} {expiration:?}");
        };

        check(TYPE, Some("2025-12-31T22:59:59Z"), true, false);
        check(TYPE, Some("2025-12-31T23:00:00Z"), true, false);
        check(TYPE, Some("2025-12-31T23:00:01Z"), false, true);
        check(TYPE, Some("2026-01-01T00:00:01Z"), false, true);
        check(TYPE, None, false, false);
        check(TYPE, Some("soon"), false, false);
        check("Opaque", Some("2025-12-31T00:00:00Z"), false, false);
    }
}
