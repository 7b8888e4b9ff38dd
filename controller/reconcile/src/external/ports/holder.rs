//! The owners of ports, and how a message names them.

use skiff_view::Key;
use std::fmt;

/// Protocol and number.
pub type Port = (String, i32);

#[derive(Clone, Debug, PartialEq)]
pub enum Holder {
    /// Skiff itself, or the SSH server. The text completes "is taken by".
    System(&'static str),
    NodePorts,
    Ingresses,
    Gateways,
    Service(Key),
    /// The pods of this namespace.
    Pods(String),
    /// A program on this node.
    Program(String),
}

impl Holder {
    /// The namespace that its name would reveal.
    pub fn namespace(&self) -> Option<&str> {
        match self {
            Holder::Service(key) => Some(&key.namespace),
            Holder::Pods(namespace) => Some(namespace),
            _ => None,
        }
    }

    /// Its description without the name of an object or a node.
    pub fn anonymous(&self) -> String {
        match self {
            Holder::Service(_) => "a Service of another namespace".into(),
            Holder::Pods(_) => "pods of another namespace".into(),
            Holder::Program(_) => "a program on a node".into(),
            _ => self.to_string(),
        }
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Holder::System(name) => f.write_str(name),
            Holder::NodePorts => f.write_str("the range of node ports"),
            Holder::Ingresses => f.write_str("the cluster's Ingresses"),
            Holder::Gateways => f.write_str("a Gateway"),
            Holder::Service(key) => write!(f, "the Service {key}"),
            Holder::Pods(namespace) => write!(f, "pods of the namespace {namespace}"),
            Holder::Program(node) => write!(f, "a program on the node {node}"),
        }
    }
}

/// A port that has another owner.
#[derive(Clone, Debug, PartialEq)]
pub struct PortConflict {
    pub port: Port,
    pub holder: Holder,
}

impl PortConflict {
    /// The message for the users of a namespace, which names nothing outside it.
    pub fn shown_in(&self, namespace: &str) -> String {
        if self.holder.namespace() == Some(namespace) {
            return self.to_string();
        }
        self.naming(&self.holder.anonymous())
    }

    fn naming(&self, holder: &dyn fmt::Display) -> String {
        let (protocol, number) = &self.port;
        format!("port {number}/{protocol} of the nodes is taken by {holder}")
    }
}

impl fmt::Display for PortConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.naming(&self.holder))
    }
}
