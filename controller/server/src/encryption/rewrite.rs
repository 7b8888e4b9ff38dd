//! Scans the store to count values per encryption key, and re-encrypts those in plaintext or under an older key.

use super::ServerState;
use crate::state::key_records::{KeyPlan, KeyRecords, PLAN};
use anyhow::Context as _;
use skiff_identity::encryption::{KeyId, sealed_with};
use skiff_store::{Compare, KeyRange, KeyValue, Op, RangeRequest, Store, Term, Txn};
use std::collections::BTreeMap;

/// Page size of the scan.
const PAGE_SIZE: usize = 200;
/// The prefix of all cluster data.
const ROOT: &str = "/";

/// Reads the entire store page by page.
struct Pages<'s> {
    store: &'s Store,
    remaining: Option<KeyRange>,
}

impl<'s> Pages<'s> {
    fn of(store: &'s Store) -> Pages<'s> {
        Pages { store, remaining: Some(KeyRange::prefix(ROOT)) }
    }

    async fn next(&mut self) -> Result<Option<Vec<KeyValue>>, skiff_store::Error> {
        let Some(range) = self.remaining.take() else { return Ok(None) };
        let request = RangeRequest { range: range.clone(), limit: PAGE_SIZE, ..Default::default() };
        let response = self.store.range(request).await?;
        if let (Some(last), true) = (response.kvs.last(), response.more) {
            let next_key = [&last.key[..], &[0]].concat();
            self.remaining = Some(KeyRange { start: next_key.into(), ..range });
        }
        Ok(Some(response.kvs))
    }
}

/// Counts of encrypted values per key, and of plaintext values that should be encrypted.
#[derive(Debug, Default)]
pub struct EncryptionCounts {
    pub sealed: BTreeMap<KeyId, usize>,
    pub clear: usize,
}

pub async fn count(store: &Store, prefixes: &[String]) -> Result<EncryptionCounts, skiff_store::Error> {
    let mut counts = EncryptionCounts::default();
    let mut pages = Pages::of(store);

    while let Some(page) = pages.next().await? {
        for kv in page {
            match sealed_with(&kv.value) {
                Some(id) => *counts.sealed.entry(id).or_default() += 1,
                None => counts.clear += usize::from(has_any_prefix(&kv, prefixes)),
            }
        }
    }

    Ok(counts)
}

fn has_any_prefix(kv: &KeyValue, prefixes: &[String]) -> bool {
    prefixes.iter().any(|prefix| kv.key.starts_with(prefix.as_bytes()))
}

/// Re-encrypts values under a key other than the plan's, and plaintext values under `prefixes`. Encrypted values stay
/// encrypted even if their resource is no longer listed. Each rewrite changes the object's resourceVersion.
///
/// A write is conditional on the object, the plan and the term being unchanged. Any concurrent write under this plan
/// has already used its key.
///
/// # Errors
/// Fails if the store is unavailable, leadership is lost or the plan has changed. Undecryptable values are reported
/// after everything else is done.
pub async fn rewrite(
    server: &ServerState,
    records: &KeyRecords,
    plan: &KeyPlan,
    prefixes: &[String],
    term: Term,
) -> anyhow::Result<()> {
    let ring = &server.key_manager.ring;
    let mut undecryptable = Vec::new();
    let mut pages = Pages::of(&server.store);
    while let Some(page) = pages.next().await.context("reading the store")? {
        for kv in page {
            let id = sealed_with(&kv.value);
            let needs_rewrite = if id.is_some() { id != Some(plan.key) } else { has_any_prefix(&kv, prefixes) };
            if !needs_rewrite {
                continue;
            }

            let plaintext = match ring.open(&kv.key, &kv.value) {
                Ok(opened) => opened.map_or_else(|| kv.value.clone(), Into::into),
                Err(error) => {
                    undecryptable.push(format!("{}: {error}", String::from_utf8_lossy(&kv.key)));
                    continue;
                }
            };

            let encrypted = ring.seal(&kv.key, &plaintext)?.context("this server has no key in use")?;
            let txn = Txn {
                compare: vec![
                    Compare::mod_revision(kv.key.clone(), kv.mod_revision),
                    Compare::mod_revision(PLAN, records.plan_revision),
                ],
                success: vec![Op::put(kv.key.clone(), encrypted)],
                fence: Some(term),
                ..Default::default()
            };
            server.store.txn(txn).await.with_context(|| format!("encrypting {}", String::from_utf8_lossy(&kv.key)))?;
        }
    }

    match undecryptable.first() {
        None => Ok(()),
        Some(first) => {
            anyhow::bail!(
                "{} values in the store cannot be decrypted and were left unchanged; {first}",
                undecryptable.len()
            )
        }
    }
}

/// Deletes the values under `key` that this server cannot decrypt, and returns their number.
pub async fn delete_undecryptable(server: &ServerState, key: KeyId) -> Result<usize, skiff_store::Error> {
    let mut dropped = 0;
    let mut pages = Pages::of(&server.store);

    while let Some(page) = pages.next().await? {
        for kv in page.into_iter().filter(|kv| sealed_with(&kv.value) == Some(key)) {
            if server.key_manager.ring.open(&kv.key, &kv.value).is_ok() {
                continue;
            }
            let txn = Txn {
                compare: vec![Compare::mod_revision(kv.key.clone(), kv.mod_revision)],
                success: vec![Op::delete(kv.key.clone())],
                ..Default::default()
            };
            let response = server.store.txn(txn).await?;
            dropped += usize::from(response.succeeded);
            tracing::warn!(key = %String::from_utf8_lossy(&kv.key), "deleted an undecryptable value at an administrator's request");
        }
    }

    Ok(dropped)
}
