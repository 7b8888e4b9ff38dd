//! How this server reaches what runs in the cluster and beside it: webhooks, extension servers, and what `proxy` leads to.
//!
//! ```text
//!   a Service   service: which pod is behind it ─┐
//!   a pod, a node    the node's agent ───────────┴─► pipe: the agent's frames as one connection
//!   an address  TCP
//! ```
//!
//! Webhooks are asked by `post`, over connections that `lines` keeps; `trust` says whether it is them.
//!
//! A server need not be in the pod network: the way to a pod is always the connection that its node's agent holds.

mod download;
mod followed;
mod kubeconfig;
mod lines;
mod pipe;
mod post;
mod service;
mod trust;

pub use download::download;
pub use followed::Followed;
pub use post::Question;
pub use service::{Behind, ready};

use crate::node::{NodeConnector, NodeRequest, Target};
use crate::outside::Outside;
use crate::storage::keys;
use crate::storage::objects::Objects;
use crate::storage::read::Fresh;
use crate::storage::selected::SelectorCache;
use lines::Lines;
use serde_json::Value;
use skiff_api::meta;
use skiff_api::status::Status;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// How long a connection may take to be there, where the caller sets no shorter time.
const DIAL_MAX: Duration = Duration::from_secs(30);

/// A connection, whichever way it goes.
pub trait Wire: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Wire for T {}

pub type Connection = Box<dyn Wire>;

/// What can be connected to.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Place {
    /// Anything that this machine reaches by itself.
    Address {
        host: String,
        port: u16,
    },
    Pod {
        namespace: String,
        name: String,
        port: u16,
    },
    /// What the node's agent itself answers, over HTTP.
    Node {
        name: String,
    },
    /// One of the pods that are ready behind a Service's port, which is named or numbered as the Service has it.
    Service {
        namespace: String,
        name: String,
        port: String,
    },
}

impl From<Behind> for Place {
    fn from(behind: Behind) -> Place {
        match behind {
            Behind::Pod { namespace, name, port } => Place::Pod { namespace, name, port },
            Behind::Address { host, port } => Place::Address { host, port },
        }
    }
}

/// What it takes to reach them; clones are the same one.
#[derive(Clone)]
pub struct Reach {
    store: Objects,
    /// What is listed by labels is found here.
    selected: SelectorCache,
    outside: Outside,
    pub nodes: Arc<dyn NodeConnector>,
    lines: Lines,
}

impl Reach {
    pub fn new(store: Objects, selected: SelectorCache, outside: Outside, nodes: Arc<dyn NodeConnector>) -> Reach {
        Reach { store, selected, outside, nodes, lines: Lines::default() }
    }

    /// Connects to the place; the Status (503 where it cannot be reached just now) says why not.
    pub async fn dial(&self, place: &Place) -> Result<Connection, Status> {
        let connected = async {
            match place {
                Place::Address { host, port } => dial_address(host, *port).await,
                Place::Pod { namespace, name, port } => self.dial_pod(namespace, name, *port).await,
                Place::Node { name } => {
                    let connection: Connection =
                        Box::new(pipe::Pipe::of(self.nodes.open(name, NodeRequest::Http).await?));
                    Ok(connection)
                }
                Place::Service { namespace, name, port } => match self.find(namespace, name, port).await? {
                    Behind::Pod { namespace, name, port } => self.dial_pod(&namespace, &name, port).await,
                    Behind::Address { host, port } => dial_address(&host, port).await,
                },
            }
        };
        tokio::time::timeout(DIAL_MAX, connected).await.unwrap_or_else(|_| {
            Err(Status::service_unavailable(format!("no connection to {place} within {} s", DIAL_MAX.as_secs())))
        })
    }

    async fn dial_pod(&self, namespace: &str, name: &str, port: u16) -> Result<Connection, Status> {
        let pod = self.store.read_key(&keys::object_of("", "pods", namespace, name), Fresh::Local).await?;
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
    // As in a URL, an address of IPv6 may stand in brackets.
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let stream = TcpStream::connect((host, port)).await;
    let stream = stream
        .map_err(|error| Status::service_unavailable(format!("dial tcp {host}:{port}: {}", undialled(&error))))?;
    // What is asked is short and waits for its answer.
    let _ = stream.set_nodelay(true);
    Ok(Box::new(stream))
}

/// Why there is no connection, in the words by which people look for help.
fn undialled(error: &io::Error) -> String {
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

impl std::fmt::Display for Place {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Place::Address { host, port } => write!(f, "{host}:{port}"),
            Place::Node { name } => write!(f, "node {name}"),
            Place::Pod { namespace, name, port } => write!(f, "port {port} of pod {namespace}/{name}"),
            Place::Service { namespace, name, port } => write!(f, "port {port} of service {namespace}/{name}"),
        }
    }
}
