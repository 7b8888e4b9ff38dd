//! The attach protocol, which gives a volume one writer.
//!
//! A volume's record names the only Ceph client that may write to it. A client does no I/O before it is recorded, and
//! is blocklisted before another replaces it.

use crate::records::{Record, Records};
use anyhow::{Context as _, Result, bail};
use serde::{Deserialize, Serialize};
use skiff_types::bug;
use std::collections::BTreeSet;

/// A blocklist entry must outlast any pause of the client's machine. Ceph's default is an hour.
const YEARS_SECONDS: u64 = 20 * 365 * 24 * 3600;
/// How long the entry of a client that has exited remains, for its requests that are still in flight.
const LINGER_SECONDS: u64 = 3600;

pub trait Blocklist: Records {
    /// Returns once all of the pool rejects the client.
    fn blocklist(&self, address: &str, seconds: u64) -> impl Future<Output = Result<()>> + Send;

    /// Ends the entry of one of a machine's clients, after at least this time.
    fn expire(&self, machine: &str, address: &str, seconds: u64) -> impl Future<Output = Result<()>> + Send;

    /// Notes that a client is blocklisted, and returns the addresses of its machine's clients that were just noted.
    fn fenced_with(&self, _client: &Client) -> Vec<String> {
        Vec::new()
    }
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

/// What an attachment must do about a volume's record before it blocklists the recorded client.
#[derive(Debug, PartialEq)]
enum Takeover {
    /// A later revision has authorized the recorded client, which must stay.
    Stale,
    /// Notify the client's node through the record.
    Withdraw,
    /// There is no client, or an earlier attempt has withdrawn it.
    Proceed,
}

impl Writer {
    fn takeover(&self, revision: u64) -> Takeover {
        if revision < self.revision && !bug!("stale_attachment_accepted") {
            Takeover::Stale
        } else if self.client.is_some() && !self.is_withdrawn && !bug!("fenced_without_notice") {
            Takeover::Withdraw
        } else {
            Takeover::Proceed
        }
    }

    fn permits(&self, client: &Client) -> bool {
        self.client.as_ref() == Some(client) && !self.is_withdrawn
    }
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
    match record.value.takeover(revision) {
        Takeover::Stale => {
            bail!("the volume has been attached to another node since; see `kubectl get volumeattachments`")
        }
        Takeover::Withdraw => {
            record.value.is_withdrawn = true;
            record.store(ceph).await?;
        }
        Takeover::Proceed => {}
    }

    if let Some(previous) = record.value.client.as_ref().filter(|_| !bug!("attached_without_blocklist")) {
        let mut fenced = load_fenced(ceph, &previous.machine).await?;
        let seconds = if bug!("blocklist_expires") { LINGER_SECONDS } else { YEARS_SECONDS };
        let blocked = ceph.blocklist(&previous.address, seconds).await;
        if !bug!("blocklist_error_ignored") {
            blocked.context("fencing the volume's previous writer")?;
        }

        // The volumes of a lost machine are fenced together, so these writes conflict, and each speaks for the others.
        while fenced.value.insert(previous.address.clone()) {
            fenced.value.extend(ceph.fenced_with(previous));
            if fenced.try_store(ceph).await? {
                break;
            }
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
    Ok(load(ceph, image).await?.value.permits(client))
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
        ceph.expire(machine, &address, LINGER_SECONDS).await?;
    }
    fenced.store(ceph).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(machine: &str) -> Client {
        Client { address: "192.0.2.1:0/7".into(), machine: machine.into() }
    }

    fn attached(revision: u64) -> Writer {
        Writer { client: Some(client("a")), revision, is_withdrawn: false }
    }

    fn withdrawn(revision: u64) -> Writer {
        Writer { is_withdrawn: true, ..attached(revision) }
    }

    #[test]
    fn a_stale_attachment_never_displaces_the_writer() {
        for (writer, revision, expected, why) in [
            (Writer::default(), 0, Takeover::Proceed, "a new volume"),
            (attached(5), 4, Takeover::Stale, "an older attachment"),
            (attached(5), 5, Takeover::Withdraw, "the same attachment, after its client exited"),
            (attached(5), 6, Takeover::Withdraw, "a newer attachment"),
            (attached(0), 1, Takeover::Withdraw, "a released client is fenced too"),
            (withdrawn(5), 6, Takeover::Proceed, "a repeated attempt"),
            (withdrawn(5), 4, Takeover::Stale, "an older attachment during a takeover"),
            (attached(5), u64::MAX, Takeover::Withdraw, "a deletion"),
        ] {
            assert_eq!(writer.takeover(revision), expected, "{why}");
        }
    }

    #[test]
    fn only_the_recorded_client_may_write_until_it_is_withdrawn() {
        for (writer, machine, expected, why) in [
            (attached(5), "a", true, "the recorded client"),
            (attached(5), "b", false, "a new machine with the same address"),
            (withdrawn(5), "a", false, "a withdrawn client"),
            (Writer::default(), "a", false, "a client that is not recorded yet"),
        ] {
            assert_eq!(writer.permits(&client(machine)), expected, "{why}");
        }
    }
}
