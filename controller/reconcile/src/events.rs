//! Deletes events once their TTL has passed since their last occurrence.

use crate::action::{Action, Context, Plan};
use crate::clock::after;
use crate::{Controller, Reads};
use jiff::SignedDuration;
use skiff_view::{Change, Key, Resource, View};

pub(crate) struct Events;

impl Controller for Events {
    fn name(&self) -> &'static str {
        "events"
    }

    fn reads(&self) -> Reads {
        Reads::Only(&[("", "events")])
    }

    fn keys(&self, _: &View, change: &Change) -> Vec<Key> {
        let is_event = change.resource.plural == "events" && change.resource.group.is_empty();
        // Planning a deleted event frees its timer.
        if is_event { vec![change.key.clone()] } else { Vec::new() }
    }

    fn all(&self, view: &View) -> Vec<Key> {
        view.events.iter().map(|(key, _)| key.clone()).collect()
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let mut plan = Plan::default();
        let Some(event) = context.view.events.get(key) else { return plan };
        let expires_at =
            after(event.last.unwrap_or(context.now), SignedDuration::from_secs(context.settings.event_ttl_seconds));
        if context.now < expires_at {
            plan.requeue_at(expires_at);
            return plan;
        }

        plan.push(Action::Delete {
            resource: Resource::new("", "v1", "events"),
            key: key.clone(),
            uid: event.identity.uid.clone(),
            resource_version: None,
            propagation: None,
            grace_seconds: None,
        });
        plan
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{World, check, object};
    use skiff_json::json;

    #[test]
    fn deletes_event_an_hour_after_last_occurrence() {
        let event = |last: &str, created_at: &str| {
            World::of([object(
                "v1",
                "Event",
                "e",
                json!({"metadata": {"creationTimestamp": created_at}, "lastTimestamp": last}),
            )])
        };

        let check = |case: &str, world: World, expected: &[&str]| check(case, &world, &Events, "d/e", expected);
        let epoch = "1970-01-01T00:00:00Z";
        check("it happened a moment ago", event("1970-01-01T00:16:39Z", epoch), &["again +3599s"]);
        check("it is an hour old", event("1969-12-31T23:16:40Z", epoch), &["delete events d/e"]);
        check(
            "it recurred after its creation",
            event("1970-01-01T00:00:00Z", "1960-01-01T00:00:00Z"),
            &["again +2600s"],
        );
        check("in the year 9999", event("9999-12-30T00:00:00Z", epoch), &["again +253402130600s"]);

        let without_timestamp =
            object("v1", "Event", "e", json!({"metadata": {"creationTimestamp": "1969-12-31T00:00:00Z"}}));
        check("no timestamp", World::of([without_timestamp]), &["delete events d/e"]);
    }

    #[test]
    fn ignores_events_of_other_groups() {
        let mut change = World::of([]).put(object("v1", "Event", "e", json!({})));
        let world = World::of([]);
        assert_eq!(world.affected_keys(&Events, &change), "d/e");

        change.resource.group = "example.com".into();
        assert_eq!(world.affected_keys(&Events, &change), "(it does not read that)");
    }
}
