//! Orders the API writes of one reconciliation: writes to the same object run in sequence, and others run concurrently.
//!
//! For example, a pod's disruption condition must be written before the pod is deleted, or it would be lost.

use crate::action::Action;
use skiff_view::{Key, Resource};
use std::collections::BTreeMap;

/// The object that an action changes. None for events and for objects with a generated name.
fn object(action: &Action) -> Option<(Resource, Key)> {
    let key_of = |object: &skiff_json::Value| {
        let text_of = |field: &str| object["metadata"][field].as_str().unwrap_or_default();
        Some(Key::new(text_of("namespace"), text_of("name"))).filter(|key| !key.name.is_empty())
    };
    match action {
        Action::Create { resource, object, .. } | Action::Update { resource, object, .. } => {
            Some((resource.clone(), key_of(object)?))
        }
        Action::Patch { resource, key, .. } | Action::Delete { resource, key, .. } => {
            Some((resource.clone(), key.clone()))
        }
        Action::Change { object, .. } | Action::Conditions { object, .. } | Action::Sign { object, .. } => {
            Some((Resource::clone(&object.resource), Key::clone(&object.key)))
        }
        Action::Finalize { object } => Some((Resource::new("", "v1", "namespaces"), key_of(object)?)),
        Action::Event(_) | Action::UniqueEvent(_) => None,
    }
}

/// Whether all later actions depend on this one. After a `scale` update, the controller records that it scaled.
fn is_barrier(action: &Action) -> bool {
    matches!(action, Action::Update { subresource: Some("scale"), .. })
}

/// Splits the actions into independent chains, ordered by their first action. A chain runs sequentially and stops at
/// the first failure. An event joins the chain of the preceding write.
pub fn chains(actions: &[Action]) -> Vec<Vec<&Action>> {
    let mut chains: Vec<Vec<&Action>> = Vec::new();
    let mut chain_by_object = BTreeMap::new();
    let mut last_chain = None;
    let mut barrier_chain = None;
    for action in actions {
        let chain = match action {
            _ if barrier_chain.is_some() => barrier_chain,
            Action::Event(_) => last_chain,
            _ => object(action).map(|object| *chain_by_object.entry(object).or_insert(chains.len())),
        };
        let chain = chain.unwrap_or(chains.len());

        match chains.get_mut(chain) {
            Some(chain) => chain.push(action),
            None => chains.push(vec![action]),
        }
        last_chain = Some(chain);
        if barrier_chain.is_none() && is_barrier(action) {
            barrier_chain = last_chain;
        }
    }
    chains
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::action::EventNote;
    use skiff_json::json;
    use skiff_view::View;

    fn pods() -> Resource {
        Resource::new("", "v1", "pods")
    }

    fn update(name: &str) -> Action {
        let object = json!({"metadata": {"namespace": "d", "name": name}});
        Action::Update { resource: pods(), object, subresource: Some("status") }
    }

    fn delete(name: &str) -> Action {
        Action::Delete {
            resource: pods(),
            key: Key::new("d", name),
            uid: String::new(),
            resource_version: None,
            propagation: None,
            grace_seconds: None,
        }
    }

    fn create(metadata: skiff_json::Value) -> Action {
        Action::Create { resource: pods(), object: json!({"metadata": metadata}), announce: None }
    }

    fn check(plan: &[Action], expected: &[&[Action]]) {
        let lines: Vec<Vec<_>> = chains(plan).into_iter().map(|l| l.into_iter().cloned().collect()).collect();
        assert_eq!(lines, expected);
    }

    /// No event reports a write that was rejected.
    #[test]
    fn events_follow_the_write_they_report() {
        let event = |message: &str| {
            Action::Event(EventNote {
                resource: pods(),
                kind: "Pod".into(),
                key: Key::new("d", "owner"),
                uid: String::new(),
                warning: false,
                reason: "Done",
                message: message.into(),
            })
        };

        let first_event = event("one");
        let second_event = event("other");
        let plan =
            [first_event.clone(), delete("p"), first_event.clone(), delete("q"), second_event.clone(), update("p")];

        check(
            &plan,
            &[
                std::slice::from_ref(&first_event),
                &[delete("p"), first_event.clone(), update("p")],
                &[delete("q"), second_event],
            ],
        );

        let scale =
            Action::Update { resource: pods(), object: json!({"metadata": {"name": "s"}}), subresource: Some("scale") };
        let plan = [update("p"), scale.clone(), first_event.clone(), update("q"), update("p")];
        check(&plan, &[&[update("p")], &[scale, first_event, update("q"), update("p")]]);
    }

    #[test]
    fn writes_of_one_object_keep_their_order() {
        let nameless = create(json!({"namespace": "d", "generateName": "p-"}));
        let other_namespace = create(json!({"namespace": "e", "name": "p"}));
        let node = Action::Patch {
            resource: Resource::new("", "v1", "nodes"),
            key: Key::new("d", "p"),
            subresource: None,
            patch: json!({}),
        };
        let mut view = View::default();
        let secret = view.apply(&Resource::new("", "v1", "secrets"), &Key::new("d", "p"), Some(b"{}")).unwrap().after;
        let sign =
            Action::Sign { object: secret.unwrap(), patch: json!({}), account: "a".into(), account_uid: "u".into() };
        let plan = [
            update("p"),
            update("q"),
            nameless.clone(),
            delete("p"),
            other_namespace.clone(),
            node.clone(),
            nameless.clone(),
            sign.clone(),
            delete("q"),
        ];
        let expected: [&[Action]; 7] = [
            &[update("p"), delete("p")],
            &[update("q"), delete("q")],
            std::slice::from_ref(&nameless),
            &[other_namespace],
            &[node],
            std::slice::from_ref(&nameless),
            &[sign],
        ];

        check(&plan, &expected);
    }
}
