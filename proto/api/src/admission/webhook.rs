//! Parsed admission webhook configurations, and reinvocation tracking.
//!
//! Source: Kubernetes API reference, `MutatingWebhook` and `ValidatingWebhook`; documentation, "Dynamic Admission
//! Control", "Reinvocation policy".

use super::conditions::Conditions;
use super::matching::{self, AdmissionAttributes};
use crate::registry::{Kind, Registry};
use crate::webhook::WebhookEndpoint;
use skiff_json::Value;
use skiff_types::meta;
use std::collections::HashSet;
use std::sync::Arc;

/// One webhook.
#[derive(Debug)]
pub struct Webhook {
    pub configuration: String,
    pub name: String,
    /// The endpoint, or its configuration error.
    pub endpoint: Result<WebhookEndpoint, String>,
    pub namespace_selector: Value,
    pub object_selector: Value,
    pub conditions: Conditions,
    /// `failurePolicy: Ignore`: the write proceeds if the call fails.
    pub fails_open: bool,
    /// Whether it may be called for dry runs.
    pub takes_dry_runs: bool,
    pub timeout_seconds: u64,
    /// The first supported `AdmissionReview` version in its list, if any.
    pub review_version: Option<&'static str>,
    rules: Vec<Value>,
    match_policy: String,
    /// `reinvocationPolicy: IfNeeded`.
    is_reinvocable: bool,
}

impl Webhook {
    /// The webhooks of a configuration, in their order.
    pub fn all(configuration: &Value) -> Vec<Webhook> {
        let name = meta::name(configuration);
        meta::list_at(configuration, &["webhooks"]).iter().map(|webhook| Webhook::read(name, webhook)).collect()
    }

    fn read(configuration: &str, webhook: &Value) -> Webhook {
        let text = |key: &str| meta::str_at(webhook, &[key]);
        let list = |key: &str| meta::list_at(webhook, &[key]).to_vec();
        let seconds = meta::i64_at(webhook, &["timeoutSeconds"]).and_then(|seconds| u64::try_from(seconds).ok());
        let supported_version = |version: &Value| ["v1", "v1beta1"].into_iter().find(|supported| version == supported);

        Webhook {
            configuration: configuration.into(),
            name: text("name").into(),
            endpoint: WebhookEndpoint::read(webhook.get("clientConfig").unwrap_or(&Value::Null)).map_err(String::from),
            namespace_selector: webhook.get("namespaceSelector").cloned().unwrap_or_default(),
            object_selector: webhook.get("objectSelector").cloned().unwrap_or_default(),
            conditions: Conditions::read(&list("matchConditions")),
            fails_open: text("failurePolicy") == "Ignore",
            takes_dry_runs: matches!(text("sideEffects"), "None" | "NoneOnDryRun"),
            timeout_seconds: seconds.unwrap_or(10).clamp(1, 30),
            review_version: list("admissionReviewVersions").iter().find_map(supported_version),
            rules: list("rules"),
            match_policy: text("matchPolicy").into(),
            is_reinvocable: text("reinvocationPolicy") == "IfNeeded",
        }
    }

    /// The kind in which to present the object, or `None` if no rule matches.
    pub fn covers(&self, attributes: &AdmissionAttributes<'_>, kinds: &Registry) -> Option<Arc<Kind>> {
        matching::matching_kind(&self.rules, &self.match_policy, attributes, kinds)
    }
}

/// Tracks mutating webhook reinvocation for one write. There are at most two rounds.
#[derive(Debug, Default)]
pub struct Reinvocation {
    /// Reinvocable webhooks that have seen all changes so far, by configuration and name.
    current: HashSet<(String, String)>,
    /// Reinvocable webhooks after which the object changed.
    outdated: HashSet<(String, String)>,
    is_changed: bool,
    is_second_round: bool,
}

impl Reinvocation {
    /// Records a call, and whether it changed the object.
    pub fn called(&mut self, webhook: &Webhook, has_changed: bool) {
        if has_changed {
            self.changed();
        }
        if webhook.is_reinvocable {
            self.current.insert((webhook.configuration.clone(), webhook.name.clone()));
        }
    }

    /// Records a change to the object.
    pub fn changed(&mut self) {
        self.is_changed = true;
        self.outdated.extend(self.current.drain());
    }

    /// Starts the second round. Returns false if none is needed.
    pub fn begin_second(&mut self) -> bool {
        let is_needed = self.is_changed && !self.is_second_round;
        self.is_second_round = true;
        is_needed
    }

    /// Whether the webhook is to be called in this round.
    pub fn is_due(&self, webhook: &Webhook) -> bool {
        !self.is_second_round || self.outdated.contains(&(webhook.configuration.clone(), webhook.name.clone()))
    }

    /// 0 or 1.
    pub fn number(&self) -> usize {
        usize::from(self.is_second_round)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn parses_webhooks_and_applies_defaults() {
        let configuration_json = json!({"metadata": {"name": "c"}, "webhooks": [
            {"name": "a", "clientConfig": {"url": "https://a.example"}, "failurePolicy": "Ignore", "timeoutSeconds": 3,
                "sideEffects": "NoneOnDryRun", "admissionReviewVersions": ["v2", "v1beta1", "v1"]},
            {"name": "b"},
        ]});
        let webhooks = Webhook::all(&configuration_json);
        let [explicit, defaulted] = &webhooks[..] else { panic!("two webhooks") };
        let settings = |webhook: &Webhook| {
            (webhook.fails_open, webhook.takes_dry_runs, webhook.timeout_seconds, webhook.review_version)
        };

        assert_eq!((settings(explicit), explicit.endpoint.is_ok()), ((true, true, 3, Some("v1beta1")), true));
        assert_eq!((settings(defaulted), defaulted.endpoint.is_ok()), ((false, false, 10, None), false));
    }

    /// Each webhook is given as its name (upper case if reinvocable) and whether its first call changes the object.
    #[test]
    fn reinvokes_webhooks_after_later_changes() {
        let check = |webhooks: &[(&str, bool)], built_in_changes: bool, expected: &[&str]| {
            let calls: Vec<(Webhook, bool)> = webhooks
                .iter()
                .map(|(name, changes)| {
                    let policy = if name.to_uppercase() == *name { "IfNeeded" } else { "Never" };
                    (Webhook::read("c", &json!({"name": name, "reinvocationPolicy": policy})), *changes)
                })
                .collect();
            let mut rounds = Reinvocation::default();
            for (webhook, changes) in &calls {
                assert!(rounds.is_due(webhook));
                rounds.called(webhook, *changes);
            }
            let mut reinvoked = Vec::new();
            if rounds.begin_second() {
                if built_in_changes {
                    rounds.changed();
                }
                reinvoked.extend(
                    calls
                        .iter()
                        .filter(|(webhook, _)| rounds.is_due(webhook))
                        .map(|(webhook, _)| webhook.name.as_str()),
                );
            }
            assert_eq!(reinvoked, expected, "{webhooks:?}");
            assert!(!rounds.begin_second(), "there is no third round");
        };

        check(&[("A", false), ("B", false)], false, &[]);
        check(&[("A", false), ("B", true)], false, &["A"]);
        check(&[("a", false), ("B", true)], false, &[]);
        check(&[("A", true), ("B", true), ("C", false)], false, &["A"]);

        // A change by built-in admission also triggers reinvocation.
        check(&[("A", true), ("B", false), ("c", false)], true, &["A", "B"]);
    }
}
