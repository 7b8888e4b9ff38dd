//! One server's verdict on the cluster, as `GET /skiff/health` returns it.

use crate::{Problem, Subject};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

pub const PATH: &str = "/skiff/health";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Report {
    /// The server that evaluated the cluster.
    pub server: String,
    /// When it did, by its own clock.
    pub now: Timestamp,
    /// Without a quorum, the server's objects are stale. A problem that is missing then is not known to be over.
    pub has_quorum: bool,
    /// The namespaces that the report is limited to. `None` if it covers the cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespaces: Option<Vec<String>>,
    /// The most severe first.
    pub problems: Vec<Problem>,
    pub sites: Vec<Site>,
    pub workloads: Vec<Workload>,
}

/// A host name of an Ingress or an HTTPRoute, or a Service that is published outside the cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Site {
    pub subject: Subject,
    /// A URL, or `HOST:PORT`.
    pub address: String,
    pub state: SiteState,
    /// The Services behind it.
    pub services: Vec<String>,
    /// How many of their pods really serve.
    pub serving: usize,
    pub pods: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum SiteState {
    Up,
    Starting,
    /// Its workloads are scaled to zero.
    Stopped,
    Degraded,
    Down,
    #[serde(other)]
    Unknown,
}

/// A Deployment, StatefulSet or DaemonSet.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Workload {
    pub subject: Subject,
    pub serving: usize,
    pub desired: usize,
}
