//! Event recording for the control plane.

use parking_lot::Mutex;
use skiff_api::kinds;
use skiff_apiserver::{Client, PatchType};
use skiff_json::{Value, json};
use skiff_objects::correlator::{Correlated, Correlator, EventKey};
use skiff_reconcile::EventNote;
use skiff_types::meta;
use skiff_types::meta::format_time;
use tracing::field::display;

/// Reasons of the events of a failover or an eviction. They are logged too, because events expire.
const LOGGED_REASONS: [&str; 4] = ["Preempted", "SpareCreated", "SpareRemoved", "TaintManagerEviction"];

/// Correlates the events of one leadership term: duplicates are counted, and floods about one object are dropped.
#[derive(Default)]
pub struct Recorder {
    correlated: Mutex<Correlator>,
}

impl Recorder {
    /// Writes an event. Failures are not retried.
    pub async fn record(&self, client: &Client, note: &EventNote, source: &str) {
        let key = EventKey {
            uid: note.uid.clone(),
            name: note.key.name.clone(),
            field_path: String::new(),
            warning: note.warning,
            reason: note.reason.into(),
        };
        let now_ms = u64::try_from(client.outside().now().as_millisecond()).unwrap_or(0);
        let correlated = {
            let mut correlator = self.correlated.lock();
            correlator.take(key, note.message.clone(), now_ms)
        };

        log(note, correlated.as_ref().is_some_and(|event| event.count == 1));
        if let Some(correlated) = correlated {
            write(client, note, source, correlated).await;
        }
    }
}

/// An event states a decision and its reason. The default level shows failovers, evictions, and each warning once.
fn log(note: &EventNote, is_new: bool) {
    let EventNote { kind, key, reason, message, .. } = note;
    let pod = (kind == "Pod").then_some(display(key));
    let name = pod.is_none().then_some(display(key));

    if LOGGED_REASONS.contains(reason) || note.warning && is_new {
        tracing::info!(kind = &**kind, pod, name, reason, "{}", message.replace('\n', " "));
    } else {
        tracing::debug!(kind = &**kind, pod, name, reason, "{}", message.replace('\n', " "));
    }
}

/// Writes an event whose name derives from its content, so it exists at most once.
pub async fn record_once(client: &Client, note: &EventNote, source: &str) {
    let first_ms = u64::try_from(client.outside().now().as_millisecond()).unwrap_or(0);
    write(
        client,
        note,
        source,
        Correlated { name: note.unique_name(), message: note.message.clone(), count: 1, first_ms },
    )
    .await;
}

async fn write(client: &Client, note: &EventNote, source: &str, correlated: Correlated) {
    let now = format_time(client.outside().now());
    let namespace = if note.key.namespace.is_empty() { "default" } else { &note.key.namespace };
    let first_seen =
        jiff::Timestamp::from_millisecond(i64::try_from(correlated.first_ms).unwrap_or(0)).map(format_time);

    let event = json!({
        "apiVersion": "v1", "kind": "Event",
        "metadata": {"name": correlated.name, "namespace": namespace},
        "involvedObject": {
            "kind": note.kind, "namespace": note.key.namespace, "name": note.key.name, "uid": note.uid,
            "apiVersion": if note.resource.group.is_empty() { "v1".into() } else { format!("{}/v1", note.resource.group) },
        },
        "reason": note.reason, "message": correlated.message, "type": if note.warning { "Warning" } else { "Normal" },
        "source": {"component": source}, "reportingComponent": source, "reportingInstance": "",
        "firstTimestamp": first_seen.unwrap_or_else(|_| now.clone()), "lastTimestamp": now, "count": correlated.count,
    });

    write_event(client, event).await;
}

/// Creates a `v1` Event, or increments the count of the existing event with that name. Failures are not retried.
pub async fn write_event(client: &Client, event: Value) {
    let Some(events) = kinds::by_resource("", "v1", "events") else { return };
    let namespace = meta::namespace(&event).to_owned();
    let name = meta::name(&event).to_owned();

    if meta::i64_at(&event, &["count"]).is_some_and(|count| count > 1) {
        let patch =
            json!({"count": event["count"], "lastTimestamp": event["lastTimestamp"], "message": event["message"]});
        match client.patch(&events, &namespace, &name, "", PatchType::Merge, &patch).await {
            // The event has expired. Recreate it with its count.
            Err(status) if status.code() == 404 => {}
            _ => return,
        }
    }

    if let Err(status) = client.create(&events, &namespace, event).await {
        tracing::debug!(name, "failed to write event: {}", status.message);
    }
}
