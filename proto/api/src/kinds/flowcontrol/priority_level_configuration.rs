//! The PriorityLevelConfiguration API kind: the concurrency limit and queuing of a priority level. See
//! [`crate::fairness`].

use crate::defaults::{or, with};
use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("flowcontrol.apiserver.k8s.io", "v1", "PriorityLevelConfiguration", PriorityLevelConfiguration)
        .cluster()
        .status()
}

struct PriorityLevelConfiguration;

impl Rules for PriorityLevelConfiguration {
    fn defaults(&self, map: &mut Map) {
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

    fn validate(&self, errors: &mut Vec<FieldError>, object: &Value) {
        validate::fairness::level(errors, object);
    }

    fn validate_status(&self, errors: &mut Vec<FieldError>, new: &Value, _old: &Value) {
        validate::fairness::conditions(errors, new);
    }

    fn columns(&self) -> Vec<Column> {
        columns_from_specs(&[
            ("Type", "string", 0, "Whether the level is limited or exempt"),
            ("NominalConcurrencyShares", "string", 0, "Share of the server's concurrency limit"),
            ("Queues", "string", 0, "Number of queues"),
            ("HandSize", "string", 0, "Number of queues that a flow is shuffle-sharded across"),
            ("QueueLengthLimit", "string", 0, "Maximum number of requests per queue"),
            AGE,
        ])
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        let number = |path: &[&str]| meta::i64_at(object, path).map_or(NONE.to_owned(), |number| number.to_string());
        let queuing = |key: &str| number(&["spec", "limited", "limitResponse", "queuing", key]);
        vec![
            text(object, &["spec", "type"]),
            number(&["spec", "limited", "nominalConcurrencyShares"]).into(),
            queuing("queues").into(),
            queuing("handSize").into(),
            queuing("queueLengthLimit").into(),
            age(object, now),
        ]
    }

    fn prepare_status_update(&self, new: &mut Value, old: &Value) {
        strategy::keep_user_metadata(new, old);
        strategy::keep_metadata(new, old, &["deletionGracePeriodSeconds"]);
    }
}

/// Zero is treated as unset.
fn queuing(queuing: &mut Map) {
    for (key, number) in [("queues", 64), ("handSize", 8), ("queueLengthLimit", 50)] {
        if queuing.get(key).and_then(Value::as_i64).unwrap_or(0) == 0 {
            queuing.insert(key.into(), number.into());
        }
    }
}
