//! Writes the kubeconfig for a newly issued certificate or token.

use crate::join_tokens::join_address;
use crate::users;
use anyhow::{Context as _, ensure};
use jiff::SignedDuration;
use skiff_client::{Api, LOCAL_CLUSTER_DIR, ServerList};
use skiff_console::print::print_text;
use skiff_identity::{CertPair, LEAF_LIFE};
use skiff_json::json;
use skiff_types::base64;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

/// The shortest lifetime that a CSR or a TokenRequest can request.
const TTL_MIN: SignedDuration = SignedDuration::from_mins(10);

#[derive(clap::Args, Debug)]
pub struct OutputArgs {
    /// API address to write, which the servers' certificates must name (--tls-san) [default: the virtual IP, the
    /// current kubeconfig's, or on a server its advertised address]
    #[arg(long, value_name = "HOST[:PORT]")]
    server: Option<String>,
    /// Create this file with mode 0600 instead of printing
    #[arg(long)]
    file: Option<PathBuf>,
}

pub enum Login {
    Certificate(CertPair),
    Token(String),
}

/// How the new user reaches the cluster.
pub struct Cluster {
    pub server: String,
    ca: String,
    list: ServerList,
}

/// Parses `--ttl`.
pub fn lifetime(text: &str) -> Result<SignedDuration, &'static str> {
    let length = skiff_types::duration::parse_signed(text);
    let length = length.ok().filter(|length| (TTL_MIN..=LEAF_LIFE).contains(length));
    length.ok_or("expected a time from 10m to 365d, such as 8h or 90d")
}

impl OutputArgs {
    pub async fn cluster(&self, api: &Api) -> anyhow::Result<Cluster> {
        ensure!(!api.ca.is_empty(), "your kubeconfig has no certificate-authority to copy into the new one");
        let server = match &self.server {
            Some(text) => skiff_client::grpc::server_address(text).context("--server")?,
            None => default_server(api).await,
        };

        let list = ServerList { servers: api.addresses().await?.servers, aliases: vec![server.clone()] };
        Ok(Cluster { server, ca: users::current_ca(api).await?, list })
    }

    /// Prints or writes the kubeconfig that `issue` returns.
    pub async fn deliver(&self, issue: impl Future<Output = anyhow::Result<String>>) -> anyhow::Result<()> {
        let Some(path) = &self.file else { return print_text(&issue.await?) };

        // Open the file first, so that an unusable path changes nothing in the cluster.
        let file = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
        let mut file = file.with_context(|| format!("creating {}, which must be a new file", path.display()))?;

        let written = async {
            let text = issue.await?;
            file.write_all(text.as_bytes()).with_context(|| format!("writing {}", path.display()))
        };
        written.await.inspect_err(|_| drop(std::fs::remove_file(path)))
    }
}

impl Cluster {
    pub fn kubeconfig(&self, name: &str, namespace: &str, login: Login) -> String {
        let mut cluster = json!({"server": format!("https://{}", self.server)});
        cluster["certificate-authority-data"] = base64::encode(self.ca.as_bytes()).into();
        self.list.write_to(&mut cluster);

        let user = match login {
            Login::Token(token) => json!({"token": token}),
            Login::Certificate(pair) => json!({
                "client-certificate-data": base64::encode(pair.certificate.as_bytes()),
                "client-key-data": base64::encode(pair.key.as_bytes()),
            }),
        };

        let context = format!("{name}@skiff");
        let config = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": context,
            "clusters": [{"name": "skiff", "cluster": cluster}],
            "users": [{"name": name, "user": user}],
            "contexts": [{"name": context, "context": {"cluster": "skiff", "user": name, "namespace": namespace}}],
        });
        format!("{config:#}\n")
    }
}

/// A local cluster keeps its loopback address, which leads to whichever of its servers is alive.
async fn default_server(api: &Api) -> String {
    let local = Api::from_kubeconfig(&Path::new(LOCAL_CLUSTER_DIR).join("kubeconfig"));
    if local.is_ok_and(|local| local.ca == api.ca) { api.host().to_owned() } else { join_address(api).await }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lifetimes_are_within_the_signers_limits() {
        for (text, seconds) in [("10m", 600), ("8h", 28_800), ("2w", 1_209_600), ("365d", 31_536_000)] {
            assert_eq!(lifetime(text).unwrap().as_secs(), seconds);
        }

        for bad in ["", "0", "9m", "366d", "-1h", "1mo", "soon"] {
            assert!(lifetime(bad).is_err(), "{bad}");
        }
    }
}
