//! A parsed APIService: the backend Service and TLS settings of an aggregated API.

use skiff_json::Value;
use skiff_types::{base64, meta};

/// The Service port of an aggregated API server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceBackend {
    pub namespace: String,
    pub name: String,
    pub port: u16,
}

/// One group and version, and its server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiService {
    /// `VERSION.GROUP`.
    pub name: String,
    pub group: String,
    pub version: String,
    /// Higher priorities are listed first.
    pub group_priority: i64,
    pub version_priority: i64,
    /// `None` for a locally served group.
    pub backend: Option<ServiceBackend>,
    /// The PEM CA bundle. Empty means the system roots.
    pub ca: String,
    /// `insecureSkipTLSVerify`.
    pub skips_tls_verify: bool,
    pub is_available: bool,
    /// The APIService was created for a CRD and is deleted with it.
    pub is_crd_managed: bool,
}

impl ApiService {
    pub fn read(object: &Value) -> ApiService {
        let text = |key: &str| meta::str_at(object, &["spec", key]).to_owned();
        let number = |key: &str| meta::i64_at(object, &["spec", key]).unwrap_or_default();
        let service = meta::at(object, &["spec", "service"]).filter(|service| !service.is_null());
        let backend = service.map(|service| ServiceBackend {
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
            backend,
            ca: String::from_utf8(ca).unwrap_or_default(),
            skips_tls_verify: meta::bool_at(object, &["spec", "insecureSkipTLSVerify"]),
            is_available: conditions
                .iter()
                .any(|condition| condition["type"] == "Available" && condition["status"] == "True"),
            is_crd_managed: service.is_none() && meta::label(object, super::MANAGED) == Some("true"),
        }
    }

    /// The path of the group version: `/apis/GROUP/VERSION`.
    pub fn path(&self) -> String {
        match self.group.as_str() {
            "" => format!("/api/{}", self.version),
            group => format!("/apis/{group}/{}", self.version),
        }
    }
}
