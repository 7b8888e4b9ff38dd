//! The attach protocol, which gives a volume one writer.
//!
//! A volume's record names the only Ceph client that may write to it. A client does no I/O before it is recorded, and
//! is blocklisted before another replaces it.

use crate::records::{Record, Records};
use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};
use skiff_types::bug;
use std::collections::BTreeSet;

/// A blocklist entry must outlast any pause of the client's machine. Ceph's default is an hour.
const YEARS_SECONDS: u64 = 20 * 365 * 24 * 3600;
/// How long the entry of a client that has exited remains, for its requests that are still in flight.
const LINGER_SECONDS: u64 = 3600;

pub trait Blocklist: Records {
    /// Returns once all of the pool rejects the client. A later call replaces the duration.
    fn blocklist(&self, address: &str, seconds: u64) -> impl Future<Output = Result<()>> + Send;
}

/// One mapping of one volume.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Client {
    /// Ceph's `IP:PORT/NONCE`.
    pub address: String,
    /// A random ID, because a new machine may take the name and IP address of one that is only paused.
    pub machine: String,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Writer {
    client: Option<Client>,
    /// The store revision that authorized the client, or 0 after it has detached.
    revision: u64,
    /// Set before the client is blocklisted, so that its node finds out even if no other client follows.
    is_withdrawn: bool,
}

pub fn record_name(image: &str) -> String {
    format!("skiff.writer.{image}")
}

async fn load(ceph: &impl Records, image: &str) -> Result<Record<Writer>> {
    Record::load(ceph, record_name(image)).await
}

/// The addresses of a machine's clients that are blocklisted for years.
async fn load_fenced(ceph: &impl Records, machine: &str) -> Result<Record<BTreeSet<String>>> {
    Record::load(ceph, format!("skiff.fenced.{machine}")).await
}

/// Proof that a volume's recorded client is blocklisted.
pub struct Fenced(Record<Writer>);

/// Blocklists the volume's client, unless a later revision authorized it.
pub async fn fence(ceph: &impl Blocklist, image: &str, revision: u64) -> Result<Fenced> {
    let mut record = load(ceph, image).await?;
    let is_current = revision >= record.value.revision || bug!("stale_attachment_accepted");
    ensure!(is_current, "the volume has been attached to another node since; see `kubectl get volumeattachments`");

    if record.value.client.is_some() && !record.value.is_withdrawn && !bug!("fenced_without_notice") {
        record.value.is_withdrawn = true;
        record.store(ceph).await?;
    }

    if let Some(previous) = record.value.client.as_ref().filter(|_| !bug!("attached_without_blocklist")) {
        let mut fenced = load_fenced(ceph, &previous.machine).await?;
        let seconds = if bug!("blocklist_expires") { LINGER_SECONDS } else { YEARS_SECONDS };
        let blocked = ceph.blocklist(&previous.address, seconds).await;
        if !bug!("blocklist_error_ignored") {
            blocked.context("fencing the volume's previous writer")?;
        }

        // The volumes of a lost machine are fenced together, so these writes conflict.
        while fenced.value.insert(previous.address.clone()) && !fenced.try_store(ceph).await? {
            fenced = load_fenced(ceph, &previous.machine).await?;
        }
    }

    record.value.revision = revision;
    Ok(Fenced(record))
}

impl Fenced {
    /// Records the new client, which may then start its I/O.
    pub async fn admit(mut self, ceph: &impl Records, client: &Client) -> Result<()> {
        self.0.value.client = Some(client.clone());
        self.0.value.is_withdrawn = false;
        self.0.store(ceph).await
    }
}

pub async fn is_writer(ceph: &impl Records, image: &str, client: &Client) -> Result<bool> {
    let writer = load(ceph, image).await?.value;
    Ok(writer.client.as_ref() == Some(client) && !writer.is_withdrawn)
}

/// Lets any attachment follow. The client stays recorded, so every attach fences in the same way.
pub async fn release(ceph: &impl Records, image: &str, client: &Client) -> Result<()> {
    let mut record = load(ceph, image).await?;
    if record.value.client.as_ref() != Some(client) {
        return Ok(());
    }

    record.value.revision = 0;
    record.store(ceph).await
}

/// Lets the blocklist entries of this machine's exited clients expire. Only the machine itself knows which have exited.
pub async fn expire_entries(ceph: &impl Blocklist, machine: &str, is_running: impl Fn(&str) -> bool) -> Result<()> {
    let mut fenced = load_fenced(ceph, machine).await?;
    let has_exited = |address: &String| !is_running(address) || bug!("running_client_unblocked");
    let exited: Vec<_> = fenced.value.extract_if(.., has_exited).collect();
    if exited.is_empty() {
        return Ok(());
    }

    for address in exited {
        ceph.blocklist(&address, LINGER_SECONDS).await?;
    }
    fenced.store(ceph).await
}
