//! Connects the API server to node agents: log, exec, attach and port-forward requests become calls for which the agent
//! opens a stream.

use futures_util::future::BoxFuture;
use skiff_api::status::Status;
use skiff_apiserver::NodeConnector;
use skiff_apiserver::node::{Frame, NodeRequest, NodeStream, Target, channel};
use skiff_fleet::{CallStream, Calls};
use skiff_proto::fleet as pb;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// How long a program may take to read the input of a disconnected client.
const DRAIN_MAX: Duration = Duration::from_secs(300);
/// Only [`DRAINS`] streams at a time may take longer than this: they hold memory, and no connection limit bounds them.
const DRAIN_MIN: Duration = Duration::from_secs(5);
static DRAINS: Semaphore = Semaphore::const_new(64);

/// Opens streams to the agents connected to this server.
pub struct AgentConnector {
    calls: Arc<Calls>,
}

impl AgentConnector {
    pub fn new(calls: Arc<Calls>) -> Self {
        AgentConnector { calls }
    }
}

impl NodeConnector for AgentConnector {
    fn open(&self, node: &str, request: NodeRequest) -> BoxFuture<'static, Result<NodeStream, Status>> {
        let calls = self.calls.clone();
        let node = node.to_owned();
        Box::pin(async move {
            let should_drain = matches!(
                request,
                NodeRequest::Exec { stdin: true, tty: false, .. } | NodeRequest::Attach { stdin: true, tty: false, .. }
            );
            let stream = calls.open(&node, call_kind(request)).await;
            let stream = stream
                .map_err(|error| Status::service_unavailable(format!("{error}; check that its agent is running")))?;

            let (api_end, relay_end) = NodeStream::pair();
            tokio::spawn(relay(stream, relay_end, should_drain));
            Ok(api_end)
        })
    }
}

/// Relays frames in both directions independently, so that a full queue in one cannot block the other. Returns when the
/// node's side is closed and flushed, or when the client disconnects, in which case the node is notified.
///
/// With `should_drain`, the client's remaining input is delivered first, followed by frames that close stdin and
/// stdout. COMPAT(0.1): those agents ignore the second.
async fn relay(stream: CallStream, client: NodeStream, should_drain: bool) {
    let CallStream { send: to_node, receive: mut from_node, cancel_handle } = stream;
    let NodeStream { send: to_client, receive: mut from_client } = client;

    let downstream = async {
        while let Some(frame) = from_node.recv().await {
            let frame = Frame { channel: frame.channel as u8, data: frame.data };
            if to_client.send(frame).await.is_err() && !should_drain {
                return false;
            }
        }
        true
    };

    let upstream = async {
        while let Some(frame) = from_client.recv().await {
            let frame = pb::Frame { id: String::new(), channel: frame.channel.into(), data: frame.data };
            if to_node.send(frame).await.is_err() {
                break;
            }
        }
        for closed in [channel::STDIN, channel::STDOUT].into_iter().filter(|_| should_drain) {
            to_client.closed().await;
            let _ = to_node
                .send(pb::Frame { id: String::new(), channel: channel::CLOSE.into(), data: vec![closed].into() })
                .await;
        }
        // The client has stopped sending but may still be reading.
        std::future::pending::<()>().await;
    };

    let disconnected = async {
        to_client.closed().await;
        if should_drain {
            tokio::time::sleep(DRAIN_MIN).await;
            if let Ok(_permit) = DRAINS.try_acquire() {
                tokio::time::sleep(DRAIN_MAX - DRAIN_MIN).await;
            }
        }
    };

    let has_node_finished = tokio::select! {
        has_node_finished = downstream => has_node_finished,
        () = upstream => false,
        () = disconnected => false,
    };
    if !has_node_finished {
        cancel_handle.cancel().await;
    }
}

fn call_kind(request: NodeRequest) -> pb::call::Kind {
    use pb::call::Kind;
    let exec = |target: Target, command, tty, (stdin, stdout, stderr)| pb::Exec {
        namespace: target.namespace,
        pod: target.pod,
        uid: target.uid,
        container: target.container,
        command,
        stdin,
        stdout,
        stderr,
        tty,
    };

    match request {
        NodeRequest::Logs { target, options } => Kind::Logs(pb::Logs {
            namespace: target.namespace,
            pod: target.pod,
            uid: target.uid,
            container: target.container,
            follow: options.follow,
            previous: options.previous,
            timestamps: options.timestamps,
            tail_lines: options.tail_lines.map_or(-1, |lines| lines as i64),
            since_time: options.since.map(|time| time.to_string()).unwrap_or_default(),
            limit_bytes: options.limit_bytes.map_or(0, |bytes| bytes as i64),
        }),
        NodeRequest::Exec { target, command, tty, stdin, stdout, stderr } => {
            Kind::Exec(exec(target, command, tty, (stdin, stdout, stderr)))
        }
        NodeRequest::Attach { target, tty, stdin, stdout, stderr } => {
            Kind::Attach(exec(target, Vec::new(), tty, (stdin, stdout, stderr)))
        }
        NodeRequest::PortForward { target, port } => Kind::PortForward(pb::PortForward {
            namespace: target.namespace,
            pod: target.pod,
            uid: target.uid,
            port: port.into(),
        }),
        NodeRequest::Http => Kind::Http(pb::Http {}),
    }
}
