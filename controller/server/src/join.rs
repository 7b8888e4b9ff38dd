//! Becoming part of a cluster: a server that joins another, and tokens.
//!
//! A token is kept as Kubernetes keeps bootstrap tokens: a Secret in kube-system with an expiry; a group in it says what the holder may
//! become.

use super::{Files, Options};
use anyhow::{Context as _, bail};
use jiff::SignedDuration;
use skiff_api::kinds;
use skiff_apiserver::Client;
use skiff_client::join::token_secret;
use skiff_identity::sealing::SealingKeys;
use skiff_identity::{Pair, Role, Token};
use skiff_proto::fleet as pb;
use std::net::SocketAddr;

/// Much longer than an election takes.
const QUORUM_WAIT: std::time::Duration = std::time::Duration::from_secs(5);

/// Sees to it that the data directory belongs to a cluster: founds one, or joins the one that was named. Gives the peers to join the store of
/// (none for a founder, and none for a member that has its data already).
///
/// A server that joined once asks nobody again, so it may be restarted with the same words when its token has expired, and with none.
pub async fn prepare(options: &Options, files: &Files) -> anyhow::Result<Vec<String>> {
    let token: Option<Token> =
        options.join.as_ref().and_then(|(_, token)| token.as_deref()).map(str::parse).transpose()?;
    if let Some(token) = &token
        && files.has_cluster()
        && !files.knows_authority(&token.ca_hash)?
    {
        bail!(
            "the data directory {} belongs to another cluster than the token; use another --data-dir, or remove it",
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
                files.found()?;
            }
            Ok(Vec::new())
        }
    }
}

/// Logs once when this server has been without a leader for a while, with the way out for a restored copy or a lost majority.
pub async fn report_missing_quorum(store: skiff_store::Store, dir: std::path::PathBuf) {
    let mut leadership = store.leadership();
    while leadership.wait_for(|now| now.leader.is_none()).await.is_ok() {
        if tokio::time::timeout(QUORUM_WAIT, leadership.wait_for(|now| now.leader.is_some())).await.is_ok() {
            continue;
        }
        let others = store.members().into_iter().filter(|member| member.id != store.id());
        let others: Vec<_> = others.map(|member| format!("{} at {}", member.name, member.peer_addr)).collect();
        // A server that has just joined knows no members yet.
        if others.is_empty() {
            continue;
        }
        tracing::warn!(
            "no quorum: the API is unavailable until a majority of the servers runs (the others: {}). If they are lost for good, \
             for example because this is a restored backup, stop this server and run `skiff store recover {}`",
            others.join(", "),
            dir.display()
        );
        if leadership.wait_for(|now| now.leader.is_some()).await.is_ok() {
            tracing::info!("the servers have a quorum again");
        }
    }
}

/// Ranges are chosen once, when a cluster is founded; a clash would show much later, as connections that go nowhere.
fn check_ranges(options: &Options) -> anyhow::Result<()> {
    let parse = |text: &str, option: &str| {
        skiff_types::cidr::Cidr::list(text).map_err(|e| anyhow::anyhow!("{option} {text:?}: {e}"))
    };
    let pods = parse(&options.cluster_cidr, "--cluster-cidr")?;
    let services = parse(&options.service_cidr, "--service-cidr")?;
    pods.iter()
        .flat_map(|pods| services.iter().map(move |services| (*pods, *services)))
        .try_for_each(|(pods, services)| (options.host.check_ranges)(pods, services))
        .context("founding the cluster: give others with --cluster-cidr and --service-cidr")
}

async fn join(options: &Options, files: &Files, address: &str, token: &Token) -> anyhow::Result<Vec<String>> {
    if token.role != Role::Server {
        bail!("this is an agent's token; a server that joins needs one from `skiff token create --server`");
    }
    let (_, signing_request) = skiff_identity::request(None)?;
    let request = pb::JoinRequest {
        token: token.to_string(),
        name: options.name.clone(),
        signing_request,
        api_addr: SocketAddr::new(options.advertise, options.listen.port()).to_string(),
        names: Vec::new(),
    };
    let answer = skiff_client::join::join(address, token, request).await?;
    let ca = Pair { certificate: answer.ca, key: answer.ca_key };
    // Before the keys: with them alone, a server that crashed here would found a store of its own.
    files.remember_peers(&answer.peers)?;
    // A cluster of an older version has none; this server gets one when the others do.
    if !answer.sealing_keys.is_empty() {
        files.keep_sealing_keys(&SealingKeys::parse(&answer.sealing_keys)?)?;
    }
    files.keep(&ca, &answer.token_key)?;
    Ok(answer.peers)
}

/// Makes the cluster accept a token. `lifetime`: None for one that does not expire.
pub async fn accept_token(client: &Client, token: &Token, lifetime: Option<SignedDuration>) -> anyhow::Result<()> {
    let secrets = kinds::by_resource("", "v1", "secrets").context("secrets are not served")?;
    match client.create(&secrets, "kube-system", token_secret(token, lifetime)).await {
        Err(status) if status.reason != "AlreadyExists" => bail!("keeping the token: {}", status.message),
        _ => Ok(()),
    }
}
