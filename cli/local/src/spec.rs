//! Control messages between the CLI or a test and the supervisor process of a local cluster.

use crate::publish::PublishedPort;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::PathBuf;

/// The supervisor's configuration, in the file named on its command line.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SupervisorSpec {
    pub instance: String,
    pub dir: PathBuf,
    pub socket: PathBuf,
    /// In CIDR notation, /24.
    pub subnet: String,
    pub uplink: bool,
    /// The API port on 127.0.0.1. 0 picks a free port.
    pub port: u16,
    /// Whether the supervisor exits with its parent.
    pub tied: bool,
}

/// The supervisor's one-time startup report.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Ready {
    Yes { port: u16 },
    No { why: String },
}

/// A node's process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSpec {
    /// `s1`, `a1`, ...
    pub name: String,
    /// The program and its arguments.
    pub argv: Vec<String>,
    /// Added to the supervisor's environment.
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// Its output is appended here.
    pub log: PathBuf,
}

/// The direction of the packets that a partition drops, from the node's point of view.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Direction {
    In,
    Out,
    Both,
}

/// A request to the supervisor.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// Creates the node's namespace and link without starting a process.
    Prepare {
        name: String,
    },
    Spawn(NodeSpec),
    /// Signals the node's process, but never its children.
    Kill {
        name: String,
        signal: i32,
    },
    /// Kills the process, waits for it to exit and starts it again.
    Restart {
        name: String,
    },
    Cut {
        name: String,
        direction: Direction,
    },
    Heal {
        name: String,
    },
    /// Replaces the set of published ports.
    Publish(Vec<PublishedPort>),
    Status,
    Shutdown,
}

/// The supervisor's response.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Response {
    Done,
    /// In the supervisor's PID namespace.
    Pid(i32),
    Status(Status),
    Failed(String),
}

/// The current state of an instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    pub instance: String,
    /// The supervisor's PID in the root PID namespace.
    pub pid: i32,
    /// The port on 127.0.0.1 that is proxied to a live server's API.
    pub port: u16,
    pub subnet: String,
    pub uplink: bool,
    /// Seconds.
    pub uptime: u64,
    /// Sorted by name.
    pub nodes: Vec<NodeStatus>,
}

/// The current state of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    pub name: String,
    pub address: Ipv4Addr,
    /// The PID in the supervisor's PID namespace, or `None` if the node is not running.
    pub pid: Option<i32>,
    /// The last exit status.
    pub ended: Option<String>,
    pub cut: Option<Direction>,
    pub log: PathBuf,
    /// The supervisor's file descriptor that holds the node's network namespace.
    pub namespace_fd: i32,
}
