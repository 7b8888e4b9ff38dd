//! Cluster bootstrap, server joining and join tokens.
//!
//! Tokens are stored like Kubernetes bootstrap tokens: as a Secret in kube-system with an expiry, and a group that
//! specifies the role.

use crate::{Options, ServerFiles};
use anyhow::{Context as _, bail};
use jiff::SignedDuration;
use skiff_api::kinds;
use skiff_apiserver::Client;
use skiff_client::join::token_secret;
use skiff_daemon::tasks::TaskResult;
use skiff_identity::encryption::EncryptionKeys;
use skiff_identity::{CertPair, Role, Token};
use skiff_proto::fleet as pb;
use std::net::SocketAddr;

/// Much longer than an election takes.
const QUORUM_WAIT: std::time::Duration = std::time::Duration::from_secs(5);

/// Ensures that the data directory belongs to a cluster, by bootstrapping or joining one. Returns the store peers to
/// join, which are empty for a new cluster or a member that has data.
///
/// A server joins only once, so it can restart with an expired token or without one.
pub async fn prepare(options: &Options, files: &ServerFiles) -> anyhow::Result<Vec<String>> {
    let token: Option<Token> =
        options.join.as_ref().and_then(|(_, token)| token.as_deref()).map(str::parse).transpose()?;
    if let Some(token) = &token
        && files.has_cluster()
        && !files.is_known_ca(&token.ca_hash)?
    {
        bail!(
            "the data directory {} belongs to another cluster than the token; use another --data-dir, or leave that cluster with `skiff start-empty cluster`, which keeps volumes and backups",
            options.data_dir.display()
        );
    }

    if files.has_cluster() {
        if skiff_store::has_data(&files.store()) {
            return Ok(Vec::new());
        }
        if let Some(peers) = files.peers()? {
            return Ok(peers);
        }
    }

    match (&options.join, token) {
        (Some((address, _)), Some(token)) => join(options, files, address, &token).await,
        (Some(_), None) => {
            bail!("this server has not joined a cluster yet: --join needs --token (from `skiff token create --server`)")
        }
        (None, _) => {
            if !files.has_cluster() {
                check_ranges(options)?;
                files.bootstrap()?;
            }
            Ok(Vec::new())
        }
    }
}

/// Logs once when there has been no leader for a while, with recovery advice for a restored backup or lost quorum.
pub async fn report_missing_quorum(store: skiff_store::Store, dir: std::path::PathBuf) -> TaskResult {
    let mut leadership = store.leadership();
    while leadership.wait_for(|state| state.leader.is_none()).await.is_ok() {
        if tokio::time::timeout(QUORUM_WAIT, leadership.wait_for(|state| state.leader.is_some())).await.is_ok() {
            continue;
        }

        let others = store.members().into_iter().filter(|member| member.id != store.id());
        let others: Vec<_> = others.map(|member| format!("{} at {}", member.name, member.peer_addr)).collect();
        // A server that has just joined has no member list yet.
        if others.is_empty() {
            continue;
        }

        tracing::warn!(
            "no quorum: the API is unavailable until a majority of the servers runs (the others: {}). If their \
             addresses have changed, run `skiff install server --join ADDRESS` here, with the new address of one. \
             Check this machine's network, and `skiff status` on another machine. Only if they \
             are lost for good, run `skiff recover --data-dir {}` on this machine",
            others.join(", "),
            dir.display()
        );

        if leadership.wait_for(|state| state.leader.is_some()).await.is_ok() {
            tracing::info!("the servers have a quorum again");
        }
    }
    Ok(())
}

/// Checks the CIDRs at bootstrap. A conflict would otherwise appear much later as dropped connections.
fn check_ranges(options: &Options) -> anyhow::Result<()> {
    let parse = |text: &str, option: &str| {
        skiff_types::cidr::Cidr::list(text).map_err(|error| anyhow::anyhow!("{option} {text:?}: {error}"))
    };
    let pods = parse(&options.cluster_cidr, "--cluster-cidr")?;
    let services = parse(&options.service_cidr, "--service-cidr")?;
    pods.iter()
        .flat_map(|pods| services.iter().map(move |services| (*pods, *services)))
        .try_for_each(|(pods, services)| (options.host.check_ranges)(pods, services))
        .context("bootstrapping the cluster: choose other ranges with --cluster-cidr and --service-cidr")
}

async fn join(options: &Options, files: &ServerFiles, address: &str, token: &Token) -> anyhow::Result<Vec<String>> {
    if token.role != Role::Server {
        bail!("this is an agent's token; a server that joins needs one from `skiff token create --server`");
    }

    let (_, signing_request) = skiff_identity::request(None)?;
    let request = pb::JoinRequest {
        token: token.to_string(),
        name: options.name.clone(),
        signing_request,
        api_addr: SocketAddr::new(options.advertise, options.listen.port()).to_string(),
        ..Default::default()
    };
    let response = skiff_client::join::join(address, token, request).await?;

    let ca = CertPair { certificate: response.ca, key: response.ca_key };
    // Store the peers before the keys. With only the keys, a server that crashed here would bootstrap a separate store.
    files.remember_peers(&response.peers)?;
    // COMPAT(0.1): a cluster of format 1 has no encryption key yet; this server gets one when the others do.
    if !response.sealing_keys.is_empty() {
        files.save_encryption_keys(&EncryptionKeys::parse(&response.sealing_keys)?)?;
    }
    files.save_cluster_keys(&ca, &response.token_key)?;
    Ok(response.peers)
}

/// Stores a join token. With no `lifetime`, it does not expire.
pub async fn accept_token(client: &Client, token: &Token, lifetime: Option<SignedDuration>) -> anyhow::Result<()> {
    let secrets = kinds::by_resource("", "v1", "secrets").context("secrets are not served")?;
    match client.create(&secrets, "kube-system", token_secret(token, lifetime)).await {
        Err(status) if status.reason != "AlreadyExists" => bail!("storing the token: {}", status.message),
        _ => Ok(()),
    }
}
