//! A webhook of a configuration as it is read from there, and which of them are called a second time.
//!
//! Source: Kubernetes API reference, `MutatingWebhook` and `ValidatingWebhook`; documentation, "Dynamic Admission Control", "Reinvocation policy".

use super::conditions::Conditions;
use super::matching::{self, Asked};
use crate::kinds::{Kind, Registry};
use crate::meta;
use crate::webhook::Endpoint;
use serde_json::Value;
use std::collections::HashSet;
use std::sync::Arc;

/// One webhook.
#[derive(Debug)]
pub struct Webhook {
    pub configuration: String,
    pub name: String,
    /// Where it is; otherwise why it can never be asked.
    pub endpoint: Result<Endpoint, String>,
    pub namespace_selector: Value,
    pub object_selector: Value,
    pub conditions: Conditions,
    /// `failurePolicy: Ignore`: a write goes on without its answer.
    pub fails_open: bool,
    /// Whether it may be asked about a write that is only tried.
    pub takes_dry_runs: bool,
    /// How long its answer is waited for.
    pub timeout_seconds: u64,
    /// The first version of `AdmissionReview` in its list that is spoken here; None: it speaks none.
    pub review_version: Option<&'static str>,
    rules: Vec<Value>,
    match_policy: String,
    /// `reinvocationPolicy: IfNeeded`.
    is_called_again: bool,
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
        let spoken = |version: &Value| ["v1", "v1beta1"].into_iter().find(|known| version == known);
        Webhook {
            configuration: configuration.into(),
            name: text("name").into(),
            endpoint: Endpoint::read(webhook.get("clientConfig").unwrap_or(&Value::Null)).map_err(String::from),
            namespace_selector: webhook.get("namespaceSelector").cloned().unwrap_or_default(),
            object_selector: webhook.get("objectSelector").cloned().unwrap_or_default(),
            conditions: Conditions::read(&list("matchConditions")),
            fails_open: text("failurePolicy") == "Ignore",
            takes_dry_runs: matches!(text("sideEffects"), "None" | "NoneOnDryRun"),
            timeout_seconds: seconds.unwrap_or(10).clamp(1, 30),
            review_version: list("admissionReviewVersions").iter().find_map(spoken),
            rules: list("rules"),
            match_policy: text("matchPolicy").into(),
            is_called_again: text("reinvocationPolicy") == "IfNeeded",
        }
    }

    /// The kind in whose form it wants to see the object; None where its rules say nothing of the write.
    pub fn covers(&self, asked: &Asked<'_>, kinds: &Registry) -> Option<Arc<Kind>> {
        matching::covered(&self.rules, &self.match_policy, asked, kinds)
    }
}

/// The calls of mutating webhooks for one write. What one changes, others may want to see again: so there is a second round, and never a third.
#[derive(Debug, Default)]
pub struct Rounds {
    /// Were called, want to see later changes, and have seen all until now. By configuration and name.
    current: HashSet<(String, String)>,
    /// Those that something was changed after.
    outdated: HashSet<(String, String)>,
    is_changed: bool,
    is_second: bool,
}

impl Rounds {
    /// Notes that the webhook was called; `changed` says whether it changed the object.
    pub fn called(&mut self, webhook: &Webhook, changed: bool) {
        if changed {
            self.changed();
        }
        if webhook.is_called_again {
            self.current.insert((webhook.configuration.clone(), webhook.name.clone()));
        }
    }

    /// Notes that the object is another than what was shown until now.
    pub fn changed(&mut self) {
        self.is_changed = true;
        self.outdated.extend(self.current.drain());
    }

    /// Begins the second round; false where there is no reason for one.
    pub fn begin_second(&mut self) -> bool {
        let is_needed = self.is_changed && !self.is_second;
        self.is_second = true;
        is_needed
    }

    /// Whether the webhook is to be called in this round.
    pub fn is_due(&self, webhook: &Webhook) -> bool {
        !self.is_second || self.outdated.contains(&(webhook.configuration.clone(), webhook.name.clone()))
    }

    /// 0 or 1.
    pub fn number(&self) -> usize {
        usize::from(self.is_second)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_webhook_is_read() {
        let whole = json!({"metadata": {"name": "c"}, "webhooks": [
            {"name": "a", "clientConfig": {"url": "https://a.example"}, "failurePolicy": "Ignore", "timeoutSeconds": 3,
                "sideEffects": "NoneOnDryRun", "admissionReviewVersions": ["v2", "v1beta1", "v1"]},
            {"name": "b"},
        ]});
        let all = Webhook::all(&whole);
        let [a, b] = &all[..] else { panic!("two webhooks") };
        let parts = |w: &Webhook| (w.fails_open, w.takes_dry_runs, w.timeout_seconds, w.review_version);
        assert_eq!((parts(a), a.endpoint.is_ok()), ((true, true, 3, Some("v1beta1")), true));
        assert_eq!((parts(b), b.endpoint.is_ok()), ((false, false, 10, None), false));
    }

    /// Each webhook: its name (in capitals where it wants to be called again), and whether it changes the object when it is called first.
    #[test]
    fn who_is_called_a_second_time() {
        let check = |webhooks: &[(&str, bool)], own_rules_change: bool, expect: &[&str]| {
            let all: Vec<(Webhook, bool)> = webhooks
                .iter()
                .map(|(name, changes)| {
                    let policy = if name.to_uppercase() == *name { "IfNeeded" } else { "Never" };
                    (Webhook::read("c", &json!({"name": name, "reinvocationPolicy": policy})), *changes)
                })
                .collect();
            let mut rounds = Rounds::default();
            for (webhook, changes) in &all {
                assert!(rounds.is_due(webhook));
                rounds.called(webhook, *changes);
            }
            let mut again = Vec::new();
            if rounds.begin_second() {
                if own_rules_change {
                    rounds.changed();
                }
                again.extend(all.iter().filter(|(w, _)| rounds.is_due(w)).map(|(w, _)| w.name.as_str()));
            }
            assert_eq!(again, expect, "{webhooks:?}");
            assert!(!rounds.begin_second(), "there is no third round");
        };
        check(&[("A", false), ("B", false)], false, &[]);
        check(&[("A", false), ("B", true)], false, &["A"]);
        check(&[("a", false), ("B", true)], false, &[]);
        check(&[("A", true), ("B", true), ("C", false)], false, &["A"]);
        // What is not of webhooks may complete what they changed: then everybody sees it.
        check(&[("A", true), ("B", false), ("c", false)], true, &["A", "B"]);
    }
}
