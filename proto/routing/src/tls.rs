//! TLS settings for the ingress proxy's connections to backends. CA bundles are referenced by name, because they may be
//! large and shared by many rules.

use serde::{Deserialize, Serialize};

/// The TLS configuration for a backend.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BackendTls {
    /// The SNI hostname.
    pub hostname: String,
    /// The backend's certificate must match one of these names.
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
    /// The node's system CAs.
    System,
    /// Names of [`Part::Authority`](crate::Part::Authority).
    Named(Vec<String>),
    /// No verification. Only nodes create this, for Ingresses, so older agents never receive it.
    Any,
}

impl Authorities {
    pub fn names(&self) -> &[String] {
        match self {
            Authorities::System | Authorities::Any => &[],
            Authorities::Named(names) => names,
        }
    }
}
