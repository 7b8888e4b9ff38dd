//! Which requests are meant, and what is done with them. Filters have the fields that the Gateway API gives them, and refuse any other.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Rule {
    /// Any of them will do.
    pub matches: Vec<Match>,
    pub action: Action,
}

/// All of it must hold; the default one always does.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Match {
    /// This one alone, or all below it too, element by element.
    pub path: String,
    pub is_exact: bool,
    /// The path's last element: a method of gRPC, of whatever service.
    pub last: Option<String>,
    pub method: Option<String>,
    pub headers: Vec<Pair>,
    pub query: Vec<Pair>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Pair {
    pub name: String,
    pub value: String,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Action {
    /// Who says so, for logs: `KIND NAMESPACE/NAME`.
    pub source: String,
    pub filters: Filters,
    pub shares: Vec<Share>,
    pub terms: Terms,
}

/// A part of the requests.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Share {
    pub weight: u32,
    /// None: it is not there or not permitted, and this part fails.
    pub target: Option<Target>,
    /// After those of the action.
    pub filters: Filters,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Filters {
    pub request: Option<Edits>,
    pub response: Option<Edits>,
    pub redirect: Option<Redirect>,
    pub rewrite: Option<Rewrite>,
}

/// Of headers.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Edits {
    pub set: Vec<Pair>,
    pub add: Vec<Pair>,
    pub remove: Vec<String>,
}

/// What is not said is as in the request.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Redirect {
    pub scheme: Option<String>,
    pub hostname: Option<String>,
    pub port: Option<u16>,
    pub path: Option<NewPath>,
    pub status_code: Option<u16>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Rewrite {
    pub hostname: Option<String>,
    pub path: Option<NewPath>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", deny_unknown_fields)]
pub enum NewPath {
    ReplaceFullPath {
        #[serde(rename = "replaceFullPath")]
        with: String,
    },
    ReplacePrefixMatch {
        #[serde(rename = "replacePrefixMatch")]
        with: String,
    },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Terms {
    /// Requests without TLS are sent to https where the host has it.
    pub to_https: bool,
    pub body_bytes_max: u64,
    /// How long a backend may take until its answer begins. What it still receives counts as patience.
    pub answer_timeout: Duration,
    /// How long it may take until the answer's end, whatever moves.
    pub whole_timeout: Option<Duration>,
}

impl Terms {
    /// As good as no limit, and still a time that clocks can count to.
    pub const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
}

impl Default for Terms {
    fn default() -> Terms {
        Terms {
            to_https: false,
            body_bytes_max: u64::MAX,
            answer_timeout: Duration::from_secs(60),
            whole_timeout: None,
        }
    }
}

/// A port of a Service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Port {
    Number(u16),
    Name(String),
}

/// A port of a Service to which requests go.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Target {
    pub namespace: String,
    pub service: String,
    pub port: Port,
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Target { namespace, service, port } = self;
        match port {
            Port::Number(number) => write!(f, "{namespace}/{service}:{number}"),
            Port::Name(name) => write!(f, "{namespace}/{service}:{name}"),
        }
    }
}
