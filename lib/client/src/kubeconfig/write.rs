//! Builds the text of a kubeconfig.

use base64::Engine as _;
use skiff_identity::CertPair;
use skiff_json::json;

fn base64_of(text: &str) -> String {
    base64::engine::general_purpose::STANDARD.encode(text)
}

/// Builds a kubeconfig (JSON, which is valid YAML) for one server and one client certificate.
pub fn kubeconfig(server: &str, ca: &str, identity: &CertPair) -> String {
    let config = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "skiff",
        "clusters": [{"name": "skiff", "cluster": {"server": server, "certificate-authority-data": base64_of(ca)}}],
        "users": [{"name": "admin", "user": {
            "client-certificate-data": base64_of(&identity.certificate), "client-key-data": base64_of(&identity.key)}}],
        "contexts": [{"name": "skiff", "context": {"cluster": "skiff", "user": "admin", "namespace": "default"}}],
    });
    let mut text = skiff_json::to_string_pretty(&config).unwrap_or_default();
    text.push('\n');
    text
}
