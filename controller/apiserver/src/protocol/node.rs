//! The interface through which the API server opens streams to node agents.
//!
//! Logs, exec, attach and port-forward are streams between a client and a node. The API server speaks the client's
//! protocol on one side. On the other, it passes a [`NodeRequest`] to a [`NodeConnector`] and gets a [`NodeStream`].

use bytes::Bytes;
use futures_util::future::BoxFuture;
use jiff::Timestamp;
use skiff_api::status::Status;
use tokio::sync::mpsc;

/// Identifies a container of a pod.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Target {
    pub namespace: String,
    pub pod: String,
    pub uid: String,
    /// Empty for requests that are for the pod, such as port-forward.
    pub container: String,
}

/// Options of a log request.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LogOptions {
    pub follow: bool,
    /// The container before the last restart.
    pub previous: bool,
    pub timestamps: bool,
    pub tail_lines: Option<u64>,
    pub limit_bytes: Option<u64>,
    pub since: Option<Timestamp>,
    /// `All`, `Stdout` or `Stderr`.
    pub stream: String,
}

#[derive(Clone, Debug, PartialEq)]
pub enum NodeRequest {
    Logs {
        target: Target,
        options: LogOptions,
    },
    Exec {
        target: Target,
        command: Vec<String>,
        tty: bool,
        stdin: bool,
        stdout: bool,
        stderr: bool,
    },
    Attach {
        target: Target,
        tty: bool,
        stdin: bool,
        stdout: bool,
        stderr: bool,
    },
    /// One connection to a port of the pod. Data in both directions is on [`channel::DATA`].
    PortForward {
        target: Target,
        port: u16,
    },
    /// An HTTP/1.1 connection to the node's kubelet API. Data in both directions is on [`channel::DATA`].
    Http,
}

/// Channels of the remote command protocol (v5.channel.k8s.io).
pub mod channel {
    pub const STDIN: u8 = 0;
    pub const STDOUT: u8 = 1;
    pub const STDERR: u8 = 2;
    /// A `metav1.Status` as JSON, with the command's exit status.
    pub const ERROR: u8 = 3;
    /// `{"Width":80,"Height":24}`.
    pub const RESIZE: u8 = 4;
    /// The one data byte names the channel that is closed.
    pub const CLOSE: u8 = 255;
    /// Both directions of a forwarded port.
    pub const DATA: u8 = 0;
}

/// A piece of a stream.
#[derive(Clone, Debug, PartialEq)]
pub struct Frame {
    pub channel: u8,
    pub data: Bytes,
}

/// Frames buffered in each direction before the sender blocks. The costs in the memory budget depend on it.
pub const QUEUE: usize = 2;

/// A stream to a node. It ends when `receive` closes; dropping it cancels the request on the node.
#[derive(Debug)]
pub struct NodeStream {
    pub send: mpsc::Sender<Frame>,
    pub receive: mpsc::Receiver<Frame>,
}

impl NodeStream {
    /// Two ends of one stream: for the connector and for the API server.
    pub fn pair() -> (NodeStream, NodeStream) {
        let (a_send, b_receive) = mpsc::channel(QUEUE);
        let (b_send, a_receive) = mpsc::channel(QUEUE);
        (NodeStream { send: a_send, receive: a_receive }, NodeStream { send: b_send, receive: b_receive })
    }
}

/// Reaches agents by the name of their node.
pub trait NodeConnector: Send + Sync + 'static {
    /// Opens a stream to a node.
    fn open(&self, node: &str, request: NodeRequest) -> BoxFuture<'static, Result<NodeStream, Status>>;
}

/// For a server without nodes.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoNodes;

impl NodeConnector for NoNodes {
    fn open(&self, node: &str, _: NodeRequest) -> BoxFuture<'static, Result<NodeStream, Status>> {
        let message = format!(
            "node {node:?} is not connected to this cluster; check that its agent is running and can reach a server"
        );
        Box::pin(async move { Err(Status::service_unavailable(message)) })
    }
}
