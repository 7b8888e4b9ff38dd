//! Reports a problem in the server's log and as an event.

use crate::ServerState;
use skiff_json::json;

/// Logs a warning, and records it as an event about this server's node.
pub async fn warn(server: &ServerState, reason: &str, message: &str) {
    warn_about(server, &server.options.name, reason, message).await;
}

/// Like [`warn`], about any node.
pub async fn warn_about(server: &ServerState, node: &str, reason: &str, message: &str) {
    tracing::warn!("{message}");
    let Ok(client) = server.client() else { return };

    let name = &server.options.name;
    let now = format!("{:.0}", jiff::Timestamp::now());
    let event = json!({
        "apiVersion": "v1", "kind": "Event",
        "metadata": {"generateName": format!("{}-", reason.to_lowercase()), "namespace": "default"},
        "involvedObject": {"apiVersion": "v1", "kind": "Node", "name": node, "uid": node},
        "type": "Warning", "reason": reason, "message": message, "source": {"component": "skiff-server", "host": name},
        "count": 1, "firstTimestamp": now, "lastTimestamp": now,
    });
    skiff_manager::write_event(&client, event).await;
}
