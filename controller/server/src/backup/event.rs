//! Reports the warnings of backups as events.

use crate::ServerState;
use jiff::Timestamp;
use skiff_json::json;

/// Logs a warning, and records it as an event about this server's node.
pub(super) async fn warn(server: &ServerState, reason: &str, message: &str) {
    tracing::warn!("{message}");
    let Ok(client) = server.client() else { return };

    let metadata = json!({"generateName": format!("{}-", reason.to_lowercase()), "namespace": "default"});
    let name = &server.options.name;
    let now = format!("{:.0}", Timestamp::now());
    let event = json!({
        "apiVersion": "v1", "kind": "Event", "metadata": metadata,
        "involvedObject": {"apiVersion": "v1", "kind": "Node", "name": name, "uid": name},
        "type": "Warning", "reason": reason, "message": message, "source": {"component": "skiff-backup", "host": name},
        "count": 1, "firstTimestamp": now, "lastTimestamp": now,
    });

    skiff_manager::write_event(&client, event).await;
}
