//! Keeps this node from depending on a machine that replicated storage has taken out.
//!
//! A disk that stutters lets that machine's server and layer service make progress, so no timeout ends the wait.

use super::Link;
use crate::tables::Tables;
use k8s_openapi::api::core::v1::Node;
use skiff_failover::fencing::annotation;
use skiff_proto::fleet as pb;
use std::net::SocketAddr;

/// The leader sets it on the Node, and includes it in the summary for peers.
const STORAGE_EXCLUDED: &str = "skiff.dev/storage-excluded";

pub fn is_faulty(node: &Node) -> bool {
    annotation(node, STORAGE_EXCLUDED).is_some()
}

fn runs_on(server: &str, node: &Node) -> bool {
    let Ok(server) = server.parse::<SocketAddr>() else { return false };
    let mut addresses = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    addresses.any(|address| address.address.parse() == Ok(server.ip()))
}

/// The server to turn to when a Node changes. The session moves once for each fault, so a node that can use no other
/// server returns and stays.
fn replacement<'s>(current: &str, connected: &'s [String], before: Option<&Node>, node: &Node) -> Option<&'s String> {
    if !is_faulty(node) || before.is_some_and(is_faulty) || !runs_on(current, node) {
        return None;
    }

    connected.iter().find(|server| !runs_on(server, node))
}

impl Link {
    /// Moves the session if `changed` marks the machine of its server as faulty.
    pub(super) fn leave_faulty_server(&self, before: &Tables, after: &Tables, changed: &[pb::Object]) {
        for object in changed.iter().filter(|object| object.resource == "nodes") {
            let key = (String::new(), object.name.clone());
            let Some(node) = after.nodes.get(&key).filter(|node| is_faulty(node)) else { continue };

            let current = self.inner.current.lock().clone();
            let connected: Vec<_> = self.inner.connected.lock().keys().cloned().collect();
            let earlier = before.nodes.get(&key).map(|node| &**node);

            if let Some(addr) = replacement(&current, &connected, earlier, node) {
                tracing::info!("the machine of the server at {current} is faulty, so this node turns to {addr}");
                self.inner.fresher_server.send_replace(addr.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn the_session_leaves_a_server_once_when_its_machine_is_marked() {
        let node = |is_marked: bool| -> Node {
            let annotations = if is_marked { json!({STORAGE_EXCLUDED: "true"}) } else { json!({}) };
            let addresses = json!([{"type": "InternalIP", "address": "192.0.2.1"}]);
            skiff_json::from_value(
                json!({"metadata": {"annotations": annotations}, "status": {"addresses": addresses}}),
            )
            .unwrap()
        };
        let servers = ["192.0.2.1:6443".to_owned(), "192.0.2.2:6443".to_owned()];

        for (case, current, connected, before, is_marked, expected) in [
            ("it is marked", 0, 2, Some(false), true, Some(1)),
            ("the agent starts", 0, 2, None, true, Some(1)),
            ("it was marked already", 0, 2, Some(true), true, None),
            ("it returns", 0, 2, Some(true), false, None),
            ("the session is elsewhere", 1, 2, Some(false), true, None),
            ("no other server is reachable", 0, 1, Some(false), true, None),
        ] {
            let before = before.map(node);
            let found = replacement(&servers[current], &servers[..connected], before.as_ref(), &node(is_marked));
            assert_eq!(found, expected.map(|index| &servers[index]), "{case}");
        }
    }
}
