//! Node enrollment. The join token pins the cluster CA; the node sends a CSR and receives a certificate. Its key is its
//! permanent identity.

use crate::Options;
use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use skiff_base::atomic::{AtomicFile, Durability};
use skiff_client::grpc;
use skiff_client::join::join;
use skiff_identity::{CertPair, Token, Trust};
use skiff_proto::fleet as pb;
use std::path::Path;

/// The credentials and server addresses of an enrolled node.
#[derive(Clone, Debug)]
pub struct Enrolled {
    pub ca: String,
    pub own: CertPair,
    /// The addresses that the servers advertise; never empty.
    pub servers: Vec<String>,
    /// `host:port` from `--server`, which may be a NAT gateway or a load balancer.
    pub given: String,
    /// Whether this process has joined the cluster, instead of loading an identity.
    pub is_new: bool,
}

#[derive(Serialize, Deserialize)]
struct KnownServers {
    servers: Vec<String>,
}

/// Loads the node's identity from `dir`, or joins with the token.
pub async fn enrol(dir: &Path, options: &Options) -> anyhow::Result<Enrolled> {
    let Options { node, server, token, taints, .. } = options;
    let ca = dir.join("ca.crt");
    let certificate = dir.join("node.crt");
    let key = dir.join("node.key");
    let servers_path = dir.join("servers.json");
    let configured = grpc::server_address(server).context("--server");
    let token: Option<Token> = token.as_deref().map(str::parse).transpose()?;

    if let Some(node_cert) = grpc::read_pair(&certificate, &key)? {
        let ca = std::fs::read_to_string(&ca).with_context(|| format!("reading {}", ca.display()))?;
        if let Some(token) = &token
            && !hashes(&ca)?.iter().chain(&former_hashes(dir)?).any(|hash| *hash == token.ca_hash)
        {
            anyhow::bail!(
                "{} belongs to another cluster than the token; use another --data-dir, or leave that cluster with `skiff start-empty node`, which keeps the volumes",
                dir.display()
            );
        }

        let stored =
            std::fs::read(&servers_path).ok().and_then(|json| skiff_json::from_slice::<KnownServers>(&json).ok());
        let servers = stored.map(|stored| stored.servers).unwrap_or_default();
        // A mistyped flag must not stop a node that already has server addresses.
        let configured = configured.or_else(|error| match servers.first() {
            Some(known) => {
                tracing::warn!("{error:#}; using the known servers");
                Ok(known.clone())
            }
            None => Err(error),
        })?;
        let servers = if servers.is_empty() { vec![configured.clone()] } else { servers };
        // An expiring or expired certificate is accepted too: it is renewed with the key once a server responds. An
        // expired token must not block startup.
        return Ok(Enrolled { ca, own: node_cert, servers, given: configured, is_new: false });
    }

    let configured = configured?;
    let token = token.context("this machine is not part of a cluster yet: pass --token (from `skiff token create`)")?;
    let old_key = std::fs::read_to_string(&key).ok();
    let (key_pem, signing_request) = skiff_identity::request(old_key.as_deref())?;
    // Store the key first, because losing it would lose the node name claimed with it.
    write(&key, &key_pem)?;

    let response = join(server, &token, join_request(node, taints, &token, signing_request)).await?;
    write(&ca, &response.ca)?;
    write(&certificate, &response.certificate)?;
    let mut servers = response.servers;
    if servers.is_empty() {
        servers.push(configured.clone());
    }

    remember_servers(dir, &servers)?;
    Ok(Enrolled {
        ca: response.ca,
        own: CertPair { certificate: response.certificate, key: key_pem },
        servers,
        given: configured,
        is_new: true,
    })
}

fn join_request(node: &str, taints: &[String], token: &Token, signing_request: String) -> pb::JoinRequest {
    let token = token.to_string();
    let name = node.to_owned();
    let taints = taints.to_vec();
    pb::JoinRequest { token, name, taints, signing_request, ..Default::default() }
}

/// Renews the node certificate. The server requires only proof of the key recorded on the Node, so an expired
/// certificate can be renewed too.
pub async fn renew(dir: &Path, node: &str, server: &str, trust: &Trust) -> anyhow::Result<CertPair> {
    let path = dir.join("node.key");
    let key = std::fs::read_to_string(&path).with_context(|| format!("reading {}", path.display()))?;
    let (key, signing_request) = skiff_identity::request(Some(&key))?;
    let request = pb::JoinRequest { name: node.to_owned(), signing_request, ..Default::default() };
    let response = grpc::client(grpc::with_trust(server, trust, None)?).join(request).await;
    let certificate = response.map_err(|status| grpc::status_to_error(server, &status))?.into_inner().certificate;
    write(&dir.join("node.crt"), &certificate)?;
    Ok(CertPair { certificate, key })
}

/// Requests a certificate for the kubelet API at `addresses`, for the node's key. COMPAT(0.1): those servers return
/// none.
pub async fn serving_certificate(
    channel: tonic::transport::Channel,
    node: &str,
    key: &str,
    addresses: &[std::net::IpAddr],
) -> anyhow::Result<Option<CertPair>> {
    let (key, signing_request) = skiff_identity::request(Some(key))?;
    let serving_addresses = addresses.iter().map(ToString::to_string).collect();
    let request = pb::JoinRequest { name: node.to_owned(), signing_request, serving_addresses, ..Default::default() };
    let certificate = grpc::client(channel).join(request).await?.into_inner().serving_certificate;
    Ok((!certificate.is_empty()).then_some(CertPair { certificate, key }))
}

/// File of former cluster CA hashes, one per line. The agent's token may still pin one of them.
const FORMER_CA_FILE: &str = "ca.former";

fn hashes(pem: &str) -> Result<Vec<String>, skiff_identity::Error> {
    skiff_identity::split_certificates(pem).iter().map(|certificate| skiff_identity::hash(certificate)).collect()
}

fn former_hashes(dir: &Path) -> anyhow::Result<Vec<String>> {
    let path = dir.join(FORMER_CA_FILE);
    match std::fs::read_to_string(&path) {
        Ok(text) => Ok(text.lines().map(str::to_owned).collect()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error).with_context(|| format!("reading {}", path.display())),
    }
}

/// Replaces the trusted CA bundle (PEM) and persists it.
pub fn trust(dir: &Path, trust: &Trust, bundle: &str) -> anyhow::Result<()> {
    let new_hashes = hashes(bundle)?;
    let mut former = former_hashes(dir)?;
    Trust::new(bundle)?;
    let retired_hashes: Vec<_> =
        hashes(&trust.pem())?.into_iter().filter(|hash| !new_hashes.contains(hash) && !former.contains(hash)).collect();
    former.extend(retired_hashes);
    write(&dir.join(FORMER_CA_FILE), &former.join("\n"))?;
    write(&dir.join("ca.crt"), bundle)?;
    Ok(trust.replace(bundle)?)
}

/// Rejoins with the existing key after the Node was deleted, which restores the certificate's validity.
pub async fn rejoin(dir: &Path, node: &str, taints: &[String], server: &str, token: &Token) -> anyhow::Result<()> {
    let path = dir.join("node.key");
    let key = std::fs::read_to_string(&path).with_context(|| format!("reading {}", path.display()))?;
    let (_, signing_request) = skiff_identity::request(Some(&key))?;
    let response = join(server, token, join_request(node, taints, token, signing_request)).await?;
    write(&dir.join("node.crt"), &response.certificate)
}

/// Persists all server addresses, so that the agent can start when the first server is gone.
pub fn remember_servers(dir: &Path, servers: &[String]) -> anyhow::Result<()> {
    write(&dir.join("servers.json"), &skiff_json::to_string(&KnownServers { servers: servers.to_vec() })?)
}

/// Replaces a private file atomically and durably.
pub fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    let file = AtomicFile::new(path, Durability::Durable).via(path.with_extension("tmp")).mode(0o600);
    file.write(text.as_bytes()).with_context(|| format!("writing {}", path.display()))
}
