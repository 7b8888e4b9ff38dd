//! Encryption-at-rest key management: distributes keys to all servers, selects the active key, and rotates it online.
//!
//! ```text
//!   server/sealing.keys --> keyring --> the API's objects (skiff_apiserver::Objects)
//!          ^                               store: /registry/core/secrets/... encrypted
//!          |  act                          store: /skiff/sealing/...        key IDs per server, never a plaintext key
//!        decide  <---------------------------------'
//! ```
//!
//! `decide` chooses an action from all servers' records, and this task executes it. `admin` serves administrators' API
//! requests.

pub mod admin;
mod decide;
pub(crate) mod purge;
mod rewrite;

use crate::ServerState;
use crate::state::key_records::{self, KeyPlan, KeyRecords, ServerKeyRecord};
pub use crate::state::keyring::KeyManager;
use crate::state::keyring::plan_txn;
use anyhow::Context as _;
use decide::{KeyAction, KeySyncInput};
use skiff_daemon::tasks::{self, TaskResult};
use skiff_identity::encryption::EncryptionKey;
use skiff_identity::handover::{self, KeyRequest};
use skiff_store::{KeyRange, MemberId, Op, Term, Txn, WatchRequest};
use std::sync::Arc;
use std::time::Duration;

/// Polling interval for membership changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs for the life of the process.
pub(crate) async fn run(server: Arc<ServerState>) -> TaskResult {
    let mut task = KeySyncTask { server, request: None, is_first_plan: false };
    loop {
        let range = KeyRange::prefix(key_records::PREFIX);
        let mut watcher = task.server.store.watch(WatchRequest { range, ..Default::default() }).await?;
        let mut leadership = task.server.store.leadership();
        let mut members = Vec::new();
        loop {
            members.clone_from(&task.members());
            let settled = tasks::report(task.settle(&members).await.context("syncing the encryption keys"));

            let changed = async {
                loop {
                    skiff_daemon::polling::next_round(POLL_INTERVAL).await;
                    if task.members() != members || settled.is_none() {
                        return;
                    }
                }
            };
            tokio::select! {
                batch = watcher.next() => if batch.is_err() { break },
                result = leadership.changed() => result?,
                () = changed => {}
            }
        }
    }
}

struct KeySyncTask {
    server: Arc<ServerState>,
    /// The private key of this server's pending key request.
    request: Option<KeyRequest>,
    /// This task wrote the cluster's first plan, and has not re-encrypted anything since.
    is_first_plan: bool,
}

impl KeySyncTask {
    fn members(&self) -> Vec<MemberId> {
        self.server.store.members().into_iter().map(|member| member.id).collect()
    }

    /// Executes actions until none is left or one fails.
    async fn settle(&mut self, members: &[MemberId]) -> anyhow::Result<()> {
        while self.step(members).await? {}
        Ok(())
    }

    async fn step(&mut self, members: &[MemberId]) -> anyhow::Result<bool> {
        let server = self.server.clone();
        let store = &server.store;
        let records = key_records::read(store).await?;
        let leadership = store.leadership().borrow().clone();
        let keys = server.key_manager.ring.keys();

        let input = KeySyncInput {
            me: store.id(),
            leads: leadership.is_leader(),
            members,
            records: &records,
            keys: &keys,
            request_key: self.request.as_ref().map(KeyRequest::public),
            prefixes: server.objects.sealing().prefixes(),
        };

        let follows = decide::follows(records.plan.as_ref(), &keys).then_some(records.plan_revision);
        server.key_manager.follows.send_if_modified(|current| {
            let has_changed = *current != follows;
            *current = follows;
            has_changed
        });

        let Some(action) = decide::next(&input) else { return Ok(false) };
        self.act(action, &records, leadership.term).await?;
        Ok(true)
    }

    async fn act(&mut self, action: KeyAction, records: &KeyRecords, term: Term) -> anyhow::Result<()> {
        let server = self.server.clone();
        let store = &server.store;
        let manager = &server.key_manager;
        let me = store.id();

        match action {
            KeyAction::Take(id) => {
                let response = records.given.get(&(me, id)).context("the key response is gone")?;
                // A request key is used only once, whether or not decryption succeeds.
                let key = self.request.take().context("no key request is pending")?.decrypt(response);
                self.write(Txn::of(Op::delete(key_records::given_key(me, id)))).await?;
                let key = key?;
                manager.change(|keys| keys.add(key))?;
                tracing::info!(%id, "this server received an encryption key");
            }
            KeyAction::Drop(id) => self.write(Txn::of(Op::delete(key_records::given_key(me, id)))).await?,
            KeyAction::Request => self.request = Some(KeyRequest::new()?),
            KeyAction::Use(id) => {
                manager.change(|keys| keys.current = Some(id))?;
                tracing::info!(%id, "this server now encrypts with the key");
            }
            KeyAction::Forget(id) => {
                manager.change(|keys| keys.remove(id))?;
                tracing::info!(%id, "this server has deleted the key");
            }
            KeyAction::Report(key_record) => {
                let is_requesting = key_record.asks.is_some();
                self.write(Txn::of(Op::put(key_records::server_key(me), skiff_json::to_vec(&key_record)?))).await?;
                if !is_requesting {
                    self.request = None;
                }
            }
            KeyAction::Give { id, member, to } => {
                let keys = manager.ring.keys();
                let response = handover::respond(keys.get(id).context("the key is gone")?, &to)?;
                let put = Op::put(key_records::given_key(member, id), skiff_json::to_vec(&response)?);
                self.write(Txn::of(put)).await?;
                tracing::info!(%id, member = format_args!("{member:x}"), "sent the key to another server");
            }
            KeyAction::Generate => {
                let key = EncryptionKey::generate()?;
                manager.change(|keys| keys.add(key))?;
            }
            KeyAction::Plan(plan) => {
                self.is_first_plan |= records.plan.is_none();
                self.write(plan_txn(&plan, records, Some(term))?).await?;
            }
            KeyAction::Replace(plan) => self.replace(plan, records, term).await?,
            KeyAction::Rewrite(plan) => self.rewrite(plan, records, term).await?,
            KeyAction::Clear(member) => {
                let responses = records.given.keys().filter(|(owner, _)| *owner == member);
                let mut ops: Vec<_> =
                    responses.map(|(owner, id)| Op::delete(key_records::given_key(*owner, *id))).collect();
                ops.push(Op::delete(key_records::server_key(member)));
                self.write(Txn { success: ops, fence: Some(term), ..Default::default() }).await?;
            }
        }
        Ok(())
    }

    async fn replace(&self, plan: KeyPlan, records: &KeyRecords, term: Term) -> anyhow::Result<()> {
        let lost_key = plan.key;
        let sealed = rewrite::count(&self.server.store, &[]).await?.sealed;
        if let Some(count) = sealed.get(&lost_key) {
            anyhow::bail!(
                "no server has the key {lost_key}, with which {count} objects are encrypted; restore it from a backup into server/sealing.keys of a server and restart that server, or delete the objects (skiff secrets-encrypt drop {lost_key})"
            );
        }

        let key = EncryptionKey::generate()?;
        let next = KeyPlan { key: key.id, in_use: false, rewritten: Vec::new(), ..plan };
        self.server.key_manager.change(|keys| keys.add(key))?;
        tracing::warn!(
            "no server has the key {lost_key}, and nothing is encrypted with it; the key {} replaces it",
            next.key
        );

        let mut txn = plan_txn(&next, records, Some(term))?;
        txn.success.push(key_record_put(&self.server, records)?);
        self.write(txn).await
    }

    async fn rewrite(&mut self, plan: KeyPlan, records: &KeyRecords, term: Term) -> anyhow::Result<()> {
        let own_prefixes = self.server.objects.sealing().prefixes();
        let prefixes = records.prefixes(own_prefixes);
        let is_encrypted_from_start = std::mem::take(&mut self.is_first_plan)
            && prefixes.iter().all(|prefix| own_prefixes.contains(prefix))
            && rewrite::count(&self.server.store, &prefixes).await?.clear == 0;
        rewrite::rewrite(&self.server, records, &plan, &prefixes, term).await?;

        let mut txn = plan_txn(&KeyPlan { rewritten: prefixes, ..plan }, records, Some(term))?;
        if !is_encrypted_from_start {
            txn.success.push(purge::request());
        }
        self.write(txn).await
    }

    /// Commits a transaction and waits until this server has applied it.
    async fn write(&self, txn: Txn) -> anyhow::Result<()> {
        // A joining server would not learn the outcome of a write that reaches it inside a snapshot.
        self.server.store.barrier().await?;

        let response = self.server.store.txn(txn).await?;
        self.server.store.wait_for(response.revision).await?;
        Ok(())
    }
}

/// Builds a write of this server's key record. It must accompany a plan with a new key, which would otherwise count as
/// lost.
pub(super) fn key_record_put(server: &ServerState, records: &KeyRecords) -> anyhow::Result<Op> {
    let me = server.store.id();
    let keys = server.key_manager.ring.keys();
    let request_key = records.servers.get(&me).and_then(|key_record| key_record.asks.clone());
    let key_record = ServerKeyRecord::of(&keys, server.objects.sealing().prefixes(), request_key);
    Ok(Op::put(key_records::server_key(me), skiff_json::to_vec(&key_record)?))
}
