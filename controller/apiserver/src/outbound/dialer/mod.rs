//! Outbound connections from the API server to webhooks, extension servers and `proxy` targets.
//!
//! ```text
//!   a Service        service: picks a ready pod ─┐
//!   a pod or node    the node's agent ───────────┴─► pipe: the agent's frames as a byte stream
//!   an address       plain TCP
//! ```
//!
//! `post` calls webhooks over the connections in `pool`, and `trust` verifies their certificates.
//!
//! A server does not need to be on the pod network, because it always reaches pods through their node's agent.

mod download;
mod kubeconfig;
mod pipe;
mod pool;
mod post;
mod reloading;
mod service;
mod trust;

pub use download::download;
pub use post::WebhookRequest;
pub use reloading::ReloadingEndpoint;
pub use service::{Backend, ready};

use crate::config::environment::Environment;
use crate::protocol::node::{NodeConnector, NodeRequest, Target};
use crate::storage::keys;
use crate::storage::objects::ObjectStore;
use crate::storage::read::Consistency;
use crate::storage::selector::SelectorCache;
use pool::ConnectionPool;
use skiff_api::status::Status;
use skiff_json::Value;
use skiff_types::meta;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// Connection timeout, unless the caller sets a shorter one.
const DIAL_TIMEOUT: Duration = Duration::from_secs(30);

/// A byte stream over any transport.
pub trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

pub type Connection = Box<dyn Transport>;

/// The target of a connection.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum DialTarget {
    /// A host that this machine can reach directly.
    Address {
        host: String,
        port: u16,
    },
    Pod {
        namespace: String,
        name: String,
        port: u16,
    },
    /// The HTTP API of a node's agent.
    Node {
        name: String,
    },
    /// A ready pod behind a Service port, given by name or number.
    Service {
        namespace: String,
        name: String,
        port: String,
    },
}

impl From<Backend> for DialTarget {
    fn from(backend: Backend) -> DialTarget {
        match backend {
            Backend::Pod { namespace, name, port } => DialTarget::Pod { namespace, name, port },
            Backend::Address { host, port } => DialTarget::Address { host, port },
        }
    }
}

/// Opens outbound connections. Clones share the same state.
#[derive(Clone)]
pub struct Dialer {
    store: ObjectStore,
    /// The label index, for finding EndpointSlices.
    selector_cache: SelectorCache,
    environment: Environment,
    pub nodes: Arc<dyn NodeConnector>,
    pool: ConnectionPool,
}

impl Dialer {
    pub fn new(
        store: ObjectStore,
        selector_cache: SelectorCache,
        environment: Environment,
        nodes: Arc<dyn NodeConnector>,
    ) -> Dialer {
        Dialer { store, selector_cache, environment, nodes, pool: ConnectionPool::default() }
    }

    /// Connects to the target. Fails with 503 if it is unreachable.
    pub async fn dial(&self, destination: &DialTarget) -> Result<Connection, Status> {
        let connect = async {
            match destination {
                DialTarget::Address { host, port } => dial_address(host, *port).await,
                DialTarget::Pod { namespace, name, port } => self.dial_pod(namespace, name, *port).await,
                DialTarget::Node { name } => {
                    let connection: Connection =
                        Box::new(pipe::Pipe::of(self.nodes.open(name, NodeRequest::Http).await?));
                    Ok(connection)
                }
                DialTarget::Service { namespace, name, port } => {
                    match self.pick_backend(namespace, name, port).await? {
                        Backend::Pod { namespace, name, port } => self.dial_pod(&namespace, &name, port).await,
                        Backend::Address { host, port } => dial_address(&host, port).await,
                    }
                }
            }
        };

        tokio::time::timeout(DIAL_TIMEOUT, connect).await.unwrap_or_else(|_| {
            Err(Status::service_unavailable(format!(
                "no connection to {destination} within {} s",
                DIAL_TIMEOUT.as_secs()
            )))
        })
    }

    async fn dial_pod(&self, namespace: &str, name: &str, port: u16) -> Result<Connection, Status> {
        let pod = self.store.read_key(&keys::object_of("", "pods", namespace, name), Consistency::Local).await?;
        let pod = pod.ok_or_else(|| Status::not_found("", "pods", name))?.decode();
        let node = meta::str_at(&pod, &["spec", "nodeName"]);
        if node.is_empty() {
            return Err(Status::service_unavailable(format!("pod {namespace}/{name} is not on a node yet")));
        }
        let request = NodeRequest::PortForward { target: target(&pod), port };
        Ok(Box::new(pipe::Pipe::of(self.nodes.open(node, request).await?)))
    }
}

async fn dial_address(host: &str, port: u16) -> Result<Connection, Status> {
    // An IPv6 address may be in brackets, as in a URL.
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let stream = TcpStream::connect((host, port)).await;
    let stream = stream
        .map_err(|error| Status::service_unavailable(format!("dial tcp {host}:{port}: {}", dial_error(&error))))?;
    // Requests are small and latency-sensitive.
    let _ = stream.set_nodelay(true);
    Ok(Box::new(stream))
}

/// Formats a connection error in Go's wording, which users search for.
fn dial_error(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => "connect: connection refused".into(),
        io::ErrorKind::HostUnreachable => "connect: no route to host".into(),
        io::ErrorKind::NetworkUnreachable => "connect: network is unreachable".into(),
        io::ErrorKind::TimedOut => "i/o timeout".into(),
        _ => error.to_string(),
    }
}

fn target(pod: &Value) -> Target {
    Target {
        namespace: meta::namespace(pod).into(),
        pod: meta::name(pod).into(),
        uid: meta::uid(pod).into(),
        container: String::new(),
    }
}

impl std::fmt::Display for DialTarget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            DialTarget::Address { host, port } => write!(f, "{host}:{port}"),
            DialTarget::Node { name } => write!(f, "node {name}"),
            DialTarget::Pod { namespace, name, port } => write!(f, "port {port} of pod {namespace}/{name}"),
            DialTarget::Service { namespace, name, port } => write!(f, "port {port} of service {namespace}/{name}"),
        }
    }
}
