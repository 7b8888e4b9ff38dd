//! The credentials of a kubeconfig user: certificates, tokens and exec plugins.
//!
//! Source: Kubernetes documentation, "client-go credential plugins".

use super::files::{Entry, scalar};
use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use skiff_identity::CertPair;
use skiff_json::{Value, json};
use std::io::{ErrorKind, IsTerminal as _};
use std::process::{Command, Stdio};

/// A user without credentials is anonymous.
#[derive(Default)]
pub struct Credentials {
    pub token: Option<String>,
    pub certificate: Option<CertPair>,
}

/// Reads the user's credentials. An exec plugin runs only if there are no others, as in kubectl.
pub fn credentials(user: &Entry, cluster: &Entry) -> anyhow::Result<Credentials> {
    let certificate = match (user.pem("client-certificate")?, user.pem("client-key")?) {
        (Some(certificate), Some(key)) => Some(CertPair { certificate, key }),
        (None, None) => None,
        (None, _) => return Err(user.error("client-certificate", "not set, but client-key is")),
        (_, None) => return Err(user.error("client-key", "not set, but client-certificate is")),
    };

    // The file holds the newer token.
    let (field, token) = match (user.file("tokenFile"), user.text("token")) {
        (Ok(None) | Err(_), Some(token)) => ("token", Some(token)),
        (Ok(None), None) => ("auth-provider", scalar(&user.value["auth-provider"]["config"]["id-token"])),
        (file, _) => ("tokenFile", file?),
    };
    let token = token.map(|token| token.trim().to_owned());
    if token.as_ref().is_some_and(|token| token.contains(char::is_control)) {
        return Err(user.error(field, "the token has a line break or another control character"));
    }

    if token.is_some() || certificate.is_some() {
        return Ok(Credentials { token, certificate });
    }
    if !user.value["exec"].is_null() {
        return run_plugin(user, cluster).map_err(|error| user.error("exec", error));
    }
    match ["auth-provider", "username"].into_iter().find(|field| !user.value[field].is_null()) {
        Some(field) => Err(user.error(field, "not supported; use a client certificate, a token or an exec plugin")),
        None => Ok(Credentials::default()),
    }
}

fn run_plugin(user: &Entry, cluster: &Entry) -> anyhow::Result<Credentials> {
    let exec = &user.value["exec"];
    let name = scalar(&exec["command"]).context("command is not set")?;
    let version = scalar(&exec["apiVersion"]).context("apiVersion is not set")?;
    let is_interactive = exec["interactiveMode"] != "Never" && std::io::stdin().is_terminal();
    ensure!(
        is_interactive || exec["interactiveMode"] != "Always",
        "interactiveMode is Always, but stdin is no terminal"
    );

    let mut request = json!({"apiVersion": version, "kind": "ExecCredential", "spec": {"interactive": is_interactive}});
    if exec["provideClusterInfo"] == true {
        request["spec"]["cluster"] = cluster_info(cluster)?;
    }

    let list = |field: &str| exec[field].as_array().into_iter().flatten();
    let text = |value: &Value| scalar(value).unwrap_or_default();
    let program = if name.contains('/') { user.path(&name) } else { name.clone().into() };
    let output = Command::new(program)
        .args(list("args").map(text))
        .envs(list("env").map(|variable| (text(&variable["name"]), text(&variable["value"]))))
        .env("KUBERNETES_EXEC_INFO", request.to_string())
        .stdin(if is_interactive { Stdio::inherit() } else { Stdio::null() })
        .stderr(Stdio::inherit())
        .output();
    let output = match (output, scalar(&exec["installHint"])) {
        (Err(error), Some(hint)) if error.kind() == ErrorKind::NotFound => bail!("{name} is not installed\n{hint}"),
        (output, _) => output.with_context(|| format!("running {name}"))?,
    };
    ensure!(output.status.success(), "{name} failed ({})", output.status);

    // The output is not quoted, because it may hold credentials.
    let response = skiff_base::text::decode(&output.stdout).ok().and_then(|text| serde_yaml::from_str(&text).ok());
    let response: Value = response.unwrap_or_default();
    ensure!(response["apiVersion"] == version, "{name} did not print an ExecCredential of {version}");

    let field = |name: &str| scalar(&response["status"][name]);
    let pair = field("clientCertificateData").zip(field("clientKeyData"));
    let certificate = pair.map(|(certificate, key)| CertPair { certificate, key });
    let token = field("token").map(|token| token.trim().to_owned());
    ensure!(token.is_some() || certificate.is_some(), "{name} printed neither a token nor a certificate and key");
    Ok(Credentials { token, certificate })
}

fn cluster_info(cluster: &Entry) -> anyhow::Result<Value> {
    let mut info = json!({});
    for field in ["server", "tls-server-name", "insecure-skip-tls-verify", "proxy-url"] {
        if !cluster.value[field].is_null() {
            info[field] = cluster.value[field].clone();
        }
    }
    if let Some(ca) = cluster.pem("certificate-authority")? {
        info["certificate-authority-data"] = base64::engine::general_purpose::STANDARD.encode(ca).into();
    }

    let mut extensions = cluster.value["extensions"].as_array().into_iter().flatten();
    if let Some(exec_extension) = extensions.find(|extension| extension["name"] == "client.authentication.k8s.io/exec")
    {
        info["config"] = exec_extension["extension"].clone();
    }
    Ok(info)
}
