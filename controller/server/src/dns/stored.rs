//! The provider's settings and the status in the store. The keys are outside the API's, so older servers ignore them.

use crate::ServerState;
use crate::credentials::renew;
use crate::state::features::DnsRecords;
use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use skiff_apiserver::ObjectStore;
use skiff_daemon::tasks::TaskResult;
use skiff_dns_records::{Owner, Provider};
use skiff_routes::dns::{Settings, Status};
use skiff_store::{Compare, KeyRange, KeyValue, Op, RangeRequest, Revision, Txn, WatchRequest};
use std::sync::Arc;

const KEYS: &str = "/skiff/dns/";
const ACCOUNT: &str = "/skiff/dns/account";
const STATUS: &str = "/skiff/dns/status";

/// It is stored encrypted.
#[derive(Serialize, Deserialize)]
pub struct Account {
    pub settings: Settings,
    pub owner: Owner,
    pub token: String,
}

async fn read_key(server: &ServerState, key: &'static str) -> anyhow::Result<Option<KeyValue>> {
    let request = RangeRequest { range: KeyRange::key(key), serializable: true, ..Default::default() };
    Ok(server.store.range(request).await.with_context(|| format!("reading {key}"))?.kvs.pop())
}

pub async fn account(server: &ServerState) -> anyhow::Result<Option<(Revision, Account)>> {
    let Some(found) = read_key(server, ACCOUNT).await? else { return Ok(None) };
    let opened = server.key_manager.ring.open(ACCOUNT.as_bytes(), &found.value);
    let opened = opened.context("cannot decrypt the DNS provider's token; see `skiff secrets-encrypt status`")?;

    // The parser's error could quote the token.
    let account = skiff_json::from_slice(opened.as_deref().unwrap_or(&found.value[..])).ok();
    Ok(Some((found.mod_revision, account.context("the DNS provider is from a later release; upgrade this server")?)))
}

/// Returns the revision of the change.
pub async fn write_account(server: &ServerState, account: Option<&Account>) -> anyhow::Result<Revision> {
    let success = match account {
        Some(account) => vec![Op::put(ACCOUNT, skiff_json::to_vec(account)?)],
        None => vec![Op::delete(ACCOUNT), Op::delete(STATUS)],
    };

    let objects = ObjectStore::new(server.store.clone(), server.objects.sealing().clone().with_prefix(ACCOUNT));
    Ok(objects.txn(Txn { success, ..Default::default() }).await.context("storing the DNS provider")?.revision)
}

/// It lacks the settings.
pub async fn status(server: &ServerState) -> anyhow::Result<Status> {
    let Some(found) = read_key(server, STATUS).await? else { return Ok(Status::default()) };
    skiff_json::from_slice(&found.value).context("reading the state of the DNS records")
}

/// Writes nothing if the settings have changed, and fails in another term.
pub async fn write_status(server: &ServerState, status: &Status, term: u64) -> anyhow::Result<()> {
    let compare = vec![Compare::mod_revision(ACCOUNT, status.revision)];
    let txn = Txn { compare, fence: Some(term), ..Txn::of(Op::put(STATUS, skiff_json::to_vec(status)?)) };
    server.store.txn(txn).await.map(drop).context("storing the state of the DNS records")
}

/// Publishes both keys to this server's other tasks, and puts the API's name into its certificate. It needs no quorum.
pub async fn follow(server: Arc<DnsRecords>) -> TaskResult {
    let mut certified_name = None;

    loop {
        let start_revision = server.store.revision() + 1;
        let known_revision = server.dns.provider.borrow().as_ref().map(|(revision, _)| *revision);
        let stored = account(&server).await?;
        if stored.as_ref().map(|(revision, _)| *revision) != known_revision {
            let provider = stored.map(|(revision, Account { settings, owner, token })| {
                Provider::new(settings, owner, &token).map(|provider| (revision, Arc::new(provider)))
            });
            server.dns.provider.send_replace(provider.transpose()?);
        }

        if certified_name != server.dns.api_name() {
            let _guard = server.cluster_ca.lock();
            renew::renew(&server.credentials).context("adding the API's DNS name to this server's certificate")?;
            certified_name = server.dns.api_name();
        }
        server.dns.status.send_replace(status(&server).await?);

        // A snapshot from the leader ends a watch.
        if let Err(error) = changed(&server, start_revision).await {
            anyhow::ensure!(server.store.revision() >= start_revision, error);
        }
    }
}

async fn changed(server: &ServerState, start_revision: Revision) -> anyhow::Result<()> {
    let mut watcher = server.store.watch(WatchRequest { range: KeyRange::prefix(KEYS), start_revision }).await?;
    while watcher.next().await?.events.is_empty() {}
    Ok(())
}
