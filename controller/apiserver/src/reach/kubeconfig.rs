//! A kubeconfig as configurations of webhooks have it: where the server is, whom it is certified by, and by what it knows us.
//!
//! Source: Kubernetes documentation, "Webhook Token Authentication".

use super::trust;
use anyhow::{Context as _, bail};
use serde_json::json;
use skiff_api::webhook::Endpoint;
use skiff_identity::kubeconfig::Kubeconfig;
use std::path::Path;

/// Reads the server of the current context; with one cluster and one user, it needs none.
///
/// # Errors
/// The file, and what is wrong with it.
pub fn read(path: &Path) -> anyhow::Result<Endpoint> {
    let text = std::fs::read_to_string(path).with_context(|| format!("reading the kubeconfig {}", path.display()))?;
    let folder = path.parent().unwrap_or(Path::new("."));
    parse(&text, folder).with_context(|| format!("in the kubeconfig {}", path.display()))
}

fn parse(text: &str, folder: &Path) -> anyhow::Result<Endpoint> {
    let config = Kubeconfig::parse(text, folder)?;
    let Kubeconfig { cluster, user, .. } = &config;
    if cluster["insecure-skip-tls-verify"] == true {
        bail!(
            "clusters.cluster.insecure-skip-tls-verify is not taken: name the server's own certificate as certificate-authority"
        );
    }
    for field in ["exec", "auth-provider", "username"] {
        if !user[field].is_null() {
            bail!("users.user.{field} is not supported: use a client certificate or a token");
        }
    }
    let server = config.server()?;
    let mut endpoint =
        Endpoint::read(&json!({"url": server})).map_err(|why| anyhow::anyhow!("clusters.cluster.server: {why}"))?;
    endpoint.authorities = config.data(cluster, "certificate-authority")?;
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
    use serde_json::Value;

    #[test]
    fn where_a_kubeconfig_leads() {
        let check = |cluster: Value, user: Value, expect: Result<&str, &str>| {
            let config = json!({
                "clusters": [{"name": "hook", "cluster": cluster}], "users": [{"name": "us", "user": user}],
                "contexts": [{"name": "c", "context": {"cluster": "hook", "user": "us"}}], "current-context": "c",
            });
            let found = parse(&config.to_string(), Path::new("/nowhere"));
            match expect {
                Ok(url) => {
                    let endpoint = found.unwrap();
                    assert_eq!(format!("https://{}{}", endpoint.authority(), endpoint.path()), url);
                    assert_eq!(endpoint.credentials.token, user["token"].as_str().unwrap_or_default());
                }
                Err(part) => {
                    let why = format!("{:#}", found.unwrap_err());
                    assert!(why.contains(part), "{config}: {why}");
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
            Err("clusters.cluster.server: \"http://hook.example\" does not begin"),
        );
        check(json!({}), Value::Null, Err("clusters.cluster.server is missing"));
        check(server("https://a"), json!({"exec": {}}), Err("users.user.exec is not supported"));
        check(server("https://a"), json!({"client-key": "gone"}), Err("reading client-key gone"));
        check(json!({"server": "https://a", "insecure-skip-tls-verify": true}), Value::Null, Err("is not taken"));
    }
}
