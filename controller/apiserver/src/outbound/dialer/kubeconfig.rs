//! Parses a webhook kubeconfig: the server's address, its CA and the client credentials.
//!
//! Source: Kubernetes documentation, "Webhook Token Authentication".

use super::trust;
use anyhow::{Context as _, bail};
use skiff_api::webhook::WebhookEndpoint;
use skiff_identity::kubeconfig::Kubeconfig;
use skiff_json::json;
use std::path::Path;

/// Reads the endpoint of the current context. A file with one cluster and one user needs no context.
///
/// # Errors
/// The kubeconfig is unreadable or invalid.
pub fn read(path: &Path) -> anyhow::Result<WebhookEndpoint> {
    let text = std::fs::read_to_string(path).with_context(|| format!("reading the kubeconfig {}", path.display()))?;
    let folder = path.parent().unwrap_or(Path::new("."));
    parse(&text, folder).with_context(|| format!("in the kubeconfig {}", path.display()))
}

fn parse(text: &str, folder: &Path) -> anyhow::Result<WebhookEndpoint> {
    let config = Kubeconfig::parse(text, folder)?;
    let Kubeconfig { cluster, user, .. } = &config;
    if cluster["insecure-skip-tls-verify"] == true {
        bail!(
            "clusters.cluster.insecure-skip-tls-verify is not supported: use the server's own certificate as certificate-authority"
        );
    }
    for field in ["exec", "auth-provider", "username"] {
        if !user[field].is_null() {
            bail!("users.user.{field} is not supported: use a client certificate or a token");
        }
    }

    let server = config.server()?;
    let mut endpoint = WebhookEndpoint::read(&json!({"url": server}))
        .map_err(|error| anyhow::anyhow!("clusters.cluster.server: {error}"))?;
    endpoint.ca_bundle = config.data(cluster, "certificate-authority")?;
    if let Some(name) = cluster["tls-server-name"].as_str() {
        endpoint.server_name = name.into();
    }

    endpoint.credentials.certificate = config.data(user, "client-certificate")?;
    endpoint.credentials.key = config.data(user, "client-key")?;
    endpoint.credentials.token = config.token()?.unwrap_or_default();
    trust::own(&endpoint.credentials).map_err(anyhow::Error::msg)?;
    Ok(endpoint)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::Value;

    #[test]
    fn parses_endpoint_and_credentials() {
        let check = |cluster: Value, user: Value, expected: Result<&str, &str>| {
            let config = json!({
                "clusters": [{"name": "hook", "cluster": cluster}], "users": [{"name": "us", "user": user}],
                "contexts": [{"name": "c", "context": {"cluster": "hook", "user": "us"}}], "current-context": "c",
            });
            let found = parse(&config.to_string(), Path::new("/nowhere"));

            match expected {
                Ok(url) => {
                    let endpoint = found.unwrap();
                    assert_eq!(format!("https://{}{}", endpoint.authority(), endpoint.path()), url);
                    assert_eq!(endpoint.credentials.token, user["token"].as_str().unwrap_or_default());
                }
                Err(fragment) => {
                    let message = format!("{:#}", found.unwrap_err());
                    assert!(message.contains(fragment), "{config}: {message}");
                }
            }
        };

        let server = |server: &str| json!({"server": server, "certificate-authority-data": "eA=="});
        check(
            server("https://hook.example:8443/authorize"),
            json!({"token": "t"}),
            Ok("https://hook.example:8443/authorize"),
        );
        check(server("https://hook.example"), Value::Null, Ok("https://hook.example/"));
        check(
            server("http://hook.example"),
            Value::Null,
            Err("clusters.cluster.server: \"http://hook.example\" does not start"),
        );
        check(json!({}), Value::Null, Err("clusters.cluster.server is missing"));
        check(server("https://a"), json!({"exec": {}}), Err("users.user.exec is not supported"));
        check(server("https://a"), json!({"client-key": "gone"}), Err("reading client-key gone"));
        check(
            json!({"server": "https://a", "insecure-skip-tls-verify": true}),
            Value::Null,
            Err("insecure-skip-tls-verify is not supported"),
        );
    }
}
