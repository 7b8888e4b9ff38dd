//! An APIService as it is acted upon.

use crate::{base64, meta};
use serde_json::Value;

/// The port of a Service behind which a server answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Behind {
    pub namespace: String,
    pub name: String,
    pub port: u16,
}

/// One group and version, and who answers for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiService {
    /// `VERSION.GROUP`.
    pub name: String,
    pub group: String,
    pub version: String,
    /// Groups with a higher one come first.
    pub group_priority: i64,
    pub version_priority: i64,
    /// None: this server itself.
    pub behind: Option<Behind>,
    /// PEM of the authorities that the server's certificate may be of; empty: those that this machine trusts.
    pub ca: String,
    /// The server's certificate is not looked at.
    pub is_unchecked: bool,
    pub is_available: bool,
    /// It was made for a definition, and goes with it.
    pub follows_definition: bool,
}

impl ApiService {
    pub fn read(object: &Value) -> ApiService {
        let text = |key: &str| meta::str_at(object, &["spec", key]).to_owned();
        let number = |key: &str| meta::i64_at(object, &["spec", key]).unwrap_or_default();
        let service = meta::at(object, &["spec", "service"]).filter(|service| !service.is_null());
        let behind = service.map(|service| Behind {
            namespace: meta::str_at(service, &["namespace"]).to_owned(),
            name: meta::str_at(service, &["name"]).to_owned(),
            port: service["port"].as_u64().and_then(|port| u16::try_from(port).ok()).unwrap_or(443),
        });
        let ca = base64::decode(meta::str_at(object, &["spec", "caBundle"])).unwrap_or_default();
        let conditions = meta::list_at(object, &["status", "conditions"]);
        ApiService {
            name: meta::name(object).to_owned(),
            group: text("group"),
            version: text("version"),
            group_priority: number("groupPriorityMinimum"),
            version_priority: number("versionPriority"),
            behind,
            ca: String::from_utf8(ca).unwrap_or_default(),
            is_unchecked: meta::bool_at(object, &["spec", "insecureSkipTLSVerify"]),
            is_available: conditions.iter().any(|c| c["type"] == "Available" && c["status"] == "True"),
            follows_definition: meta::label(object, super::MANAGED) == Some("true"),
        }
    }

    /// Where the group's version is found: `/apis/GROUP/VERSION`.
    pub fn path(&self) -> String {
        match self.group.as_str() {
            "" => format!("/api/{}", self.version),
            group => format!("/apis/{group}/{}", self.version),
        }
    }
}
