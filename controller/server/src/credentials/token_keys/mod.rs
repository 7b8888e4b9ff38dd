//! Rotation of the key that signs service account tokens.
//!
//! ```text
//!   rotate  ->  the plan gets a next key  ->  every server accepts it and reports  ->  any server promotes it to sign
//!   retire  ->  the plan loses its previous keys
//! ```
//!
//! The plan in the store is authoritative. Each server copies it to its files, so that it starts with the right keys.

mod plan;

use crate::ServerState;
use crate::messaging::router::Router;
use crate::state::features::Credentials;
use anyhow::Context as _;
use jiff::Timestamp;
use plan::KeyPlan;
use skiff_api::status::Status;
use skiff_apiserver::TokenSigner;
use skiff_daemon::tasks::TaskResult;
use skiff_routes::token_keys::{KeyStatus, RETIRE, ROTATE, STATUS};
use skiff_store::{Compare, KeyRange, Op, RangeRequest, Revision, Txn};
use skiff_types::meta;
use std::sync::Arc;
use std::time::Duration;

/// The store key of the plan. It extends that of the CA rotation, a prefix that every release encrypts at rest. With a
/// prefix of its own, servers of different releases would disagree on what they encrypt.
const PLAN: &str = "/skiff/authority/step.token-keys";
/// Followed by a member ID: the IDs of the keys that the server has applied.
const REPORTS: &str = "/skiff/token-keys/servers/";
/// Polling interval for the plan, which is a local in-memory read.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Reads this member's local state.
fn local_read(range: KeyRange) -> RangeRequest {
    RangeRequest { range, serializable: true, ..Default::default() }
}

/// Returns the stored plan, if any, with its revision.
async fn read_plan(server: &ServerState) -> anyhow::Result<Option<(KeyPlan, Revision)>> {
    let record = server.objects.range(local_read(KeyRange::key(PLAN))).await?.kvs.into_iter().next();
    record.map(|kv| Ok((skiff_json::from_slice(&kv.value)?, kv.mod_revision))).transpose()
}

/// Returns false if the plan has changed since `revision`.
async fn write_plan(server: &ServerState, plan: &KeyPlan, revision: Revision) -> anyhow::Result<bool> {
    let put = Txn::of(Op::put(PLAN, skiff_json::to_vec(plan)?));
    let response = server.objects.txn(Txn { compare: vec![Compare::mod_revision(PLAN, revision)], ..put }).await?;
    Ok(response.succeeded)
}

fn ids(keys: &[String]) -> anyhow::Result<Vec<String>> {
    keys.iter().map(|key| TokenSigner::key_id(key)).collect()
}

/// Returns each server's name and report. COMPAT(0.1): those servers have no report.
async fn reports(server: &ServerState) -> anyhow::Result<Vec<(String, Option<String>)>> {
    let stored = server.store.range(local_read(KeyRange::prefix(REPORTS))).await?.kvs;
    let report = |id| {
        let record = stored.iter().find(|kv| kv.key == format!("{REPORTS}{id:x}").as_bytes());
        record.map(|kv| String::from_utf8_lossy(&kv.value).into_owned())
    };
    Ok(server.store.members().into_iter().map(|member| (member.name, report(member.id))).collect())
}

async fn status(server: &ServerState, plan: &KeyPlan) -> anyhow::Result<KeyStatus> {
    let applied = Some(ids(&plan.keys())?.join(","));
    let waiting = reports(server).await?.into_iter().filter(|(_, report)| *report != applied);
    Ok(KeyStatus {
        signing: TokenSigner::key_id(&plan.signing)?,
        since: plan.since.clone(),
        next: plan.next.as_deref().map(TokenSigner::key_id).transpose()?,
        previous: ids(&plan.previous)?,
        waiting: waiting.map(|(name, _)| name).collect(),
    })
}

/// Follows the plan for the life of the process.
pub(crate) async fn run(server: Arc<Credentials>) -> TaskResult {
    // After a restart, the local state can be older than the files.
    server.store.barrier().await.context("catching up with the store")?;

    let mut applied = None;
    loop {
        sync_once(&server, &mut applied).await.context("syncing the service account keys")?;
        skiff_daemon::polling::next_round(POLL_INTERVAL).await;
    }
}

/// `applied` is the revision of the plan that this server has reported; 0 for no plan.
async fn sync_once(server: &ServerState, applied: &mut Option<Revision>) -> anyhow::Result<()> {
    let stored = read_plan(server).await?;
    let revision = stored.as_ref().map_or(0, |(_, revision)| *revision);
    if *applied != Some(revision) {
        let keys = match &stored {
            Some((plan, _)) => plan.keys(),
            None => server.files.token_keys()?,
        };
        apply(server, &keys, stored.is_some()).await?;
        *applied = Some(revision);
    }

    if let Some((plan, _)) = stored
        && let Some(promoted) = plan.promoted(meta::format_time(Timestamp::now()))
        && status(server, &plan).await?.waiting.is_empty()
        && write_plan(server, &promoted, revision).await?
    {
        tracing::info!("every server accepts the new service account key, which now signs tokens");
    }
    Ok(())
}

/// Puts keys into effect: the files first, then the signer, then this server's report.
async fn apply(server: &ServerState, keys: &[String], is_planned: bool) -> anyhow::Result<()> {
    let key = format!("{REPORTS}{:x}", server.store.id());
    let report = ids(keys)?.join(",");

    if is_planned {
        server.files.save_token_keys(keys)?;
    }
    if let Some(api) = server.api.get() {
        api.token_signer().replace_keys(keys)?;
    }

    let stored = server.store.range(local_read(KeyRange::key(key.clone()))).await?.kvs;
    if stored.first().is_none_or(|kv| kv.value != report.as_bytes()) {
        server.store.txn(Txn::of(Op::put(key, report))).await?;
    }

    Ok(())
}

pub(crate) fn routes(router: &mut Router<Credentials>) {
    router.json(&STATUS, |call| respond(call.server, Change::None));
    router.json(&ROTATE, |call| respond(call.server, Change::Rotate));
    router.json(&RETIRE, |call| respond(call.server, Change::Retire { retained_key: call.parameters }));
}

enum Change {
    None,
    Rotate,
    Retire { retained_key: String },
}

async fn respond(server: Arc<Credentials>, change: Change) -> Result<KeyStatus, Status> {
    let status = perform(&server, change).await;
    status.map_err(|error| error.downcast().unwrap_or_else(|error| Status::internal_error(format!("{error:#}"))))
}

fn conflict(message: impl Into<String>) -> anyhow::Error {
    Status::failure(409, "Conflict", message).into()
}

async fn perform(server: &ServerState, change: Change) -> anyhow::Result<KeyStatus> {
    server.store.barrier().await.map_err(skiff_apiserver::store_status)?;
    let (plan, revision) = match read_plan(server).await? {
        Some(stored) => stored,
        None => (KeyPlan::of(server.files.token_keys()?), 0),
    };
    let current = status(server, &plan).await?;

    let next_plan = match change {
        Change::None => return Ok(current),
        // An interrupted command can be repeated without adding another key.
        Change::Rotate if plan.next.is_some() => return Ok(current),
        Change::Rotate => {
            require_support(server).await?;
            KeyPlan { next: Some(skiff_identity::request(None)?.0), ..plan }
        }
        Change::Retire { .. } if plan.previous.is_empty() && plan.next.is_none() => return Ok(current),
        Change::Retire { retained_key } if current.is_settled() && retained_key == current.signing => {
            KeyPlan { previous: Vec::new(), ..plan }
        }
        Change::Retire { .. } => {
            return Err(conflict("not every server signs with the new key yet; see `skiff token-key status`"));
        }
    };

    if !write_plan(server, &next_plan, revision).await? {
        return Err(conflict("another command has just changed the keys; see `skiff token-key status`"));
    }
    status(server, &next_plan).await
}

/// Fails if a server would never accept a new key.
async fn require_support(server: &ServerState) -> anyhow::Result<()> {
    let outdated = reports(server).await?.into_iter().filter(|(_, report)| report.is_none());
    let outdated: Vec<_> = outdated.map(|(name, _)| name).collect();
    if outdated.is_empty() {
        return Ok(());
    }
    Err(conflict(format!(
        "nothing was changed, because these servers run a release without key rotation or are still starting: {}. \
         Upgrade or remove them first",
        outdated.join(", ")
    )))
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_plan_is_under_an_encrypted_prefix() {
        assert!(super::PLAN.starts_with(crate::credentials::ca::STEP));
    }
}
