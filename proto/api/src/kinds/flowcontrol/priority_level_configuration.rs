//! PriorityLevelConfiguration: how many requests of a level are answered at once. What is done by it: [`crate::fairness`].

use crate::defaults::{or, with};
use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::of_kubernetes("flowcontrol.apiserver.k8s.io", "v1", "PriorityLevelConfiguration", PriorityLevelConfiguration)
        .cluster()
        .status()
}

struct PriorityLevelConfiguration;

impl Rules for PriorityLevelConfiguration {
    fn defaults(&self, map: &mut Map<String, Value>) {
        with(map, "spec", |spec| {
            with(spec, "exempt", |exempt| {
                or(exempt, "nominalConcurrencyShares", 0);
                or(exempt, "lendablePercent", 0);
            });
            with(spec, "limited", |limited| {
                or(limited, "nominalConcurrencyShares", 30);
                or(limited, "lendablePercent", 0);
                with(limited, "limitResponse", |response| with(response, "queuing", queuing));
            });
        });
    }

    fn generation(&self) -> Generation {
        Generation::Of(&["spec"])
    }

    fn validate(&self, errs: &mut Vec<FieldError>, object: &Value) {
        validate::fairness::level(errs, object);
    }

    fn validate_status(&self, errs: &mut Vec<FieldError>, new: &Value, _old: &Value) {
        validate::fairness::conditions(errs, new);
    }

    fn columns(&self) -> Vec<Column> {
        heads(&[
            ("Type", "string", 0, "Whether its requests are limited"),
            ("NominalConcurrencyShares", "string", 0, "Its part of the requests that are answered at once"),
            ("Queues", "string", 0, "How many queues there are"),
            ("HandSize", "string", 0, "Over how many of them a flow is spread"),
            ("QueueLengthLimit", "string", 0, "How many requests one queue takes"),
            AGE,
        ])
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        let number = |path: &[&str]| meta::i64_at(obj, path).map_or(NONE.to_owned(), |n| n.to_string());
        let queuing = |key: &str| number(&["spec", "limited", "limitResponse", "queuing", key]);
        vec![
            text(obj, &["spec", "type"]),
            number(&["spec", "limited", "nominalConcurrencyShares"]).into(),
            queuing("queues").into(),
            queuing("handSize").into(),
            queuing("queueLengthLimit").into(),
            age(obj, now),
        ]
    }

    fn prepare_status_update(&self, new: &mut Value, old: &Value) {
        strategy::keep_user_metadata(new, old);
        strategy::keep_metadata(new, old, &["deletionGracePeriodSeconds"]);
    }
}

/// A number that is 0 is one that was not given.
fn queuing(queuing: &mut Map<String, Value>) {
    for (key, number) in [("queues", 64), ("handSize", 8), ("queueLengthLimit", 50)] {
        if queuing.get(key).and_then(Value::as_i64).unwrap_or(0) == 0 {
            queuing.insert(key.into(), number.into());
        }
    }
}
