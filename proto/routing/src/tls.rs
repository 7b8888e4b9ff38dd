//! Who is believed at the pods' end of a connection. Authorities are named, not quoted: a bundle may be large, and many rules share it.

use serde::{Deserialize, Serialize};

/// Pods are spoken to with TLS.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BackendTls {
    /// What they are asked for.
    pub hostname: String,
    /// Their certificate must be for one of these.
    pub names: Vec<AltName>,
    pub authorities: Authorities,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AltName {
    Host(String),
    Uri(String),
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Authorities {
    /// Those of the node's machine.
    System,
    /// Names of [`Part::Authority`](crate::Part::Authority).
    Named(Vec<String>),
}

impl Authorities {
    pub fn names(&self) -> &[String] {
        match self {
            Authorities::System => &[],
            Authorities::Named(names) => names,
        }
    }
}
