//! The node's side of the storage lease (`skiff_storage::lease`).
//!
//! The agent notes the pods that it may keep. The data plane process, which outlives the agent, extends their leases
//! through Ceph whenever that note stops being refreshed.

use crate::attachments::Attachment;
use crate::bridge::Bridge;
use crate::node::NodeStorage;
use crate::paths::{self, Paths};
use anyhow::Result;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use skiff_daemon::tasks::{self, TaskResult};
use skiff_runtime::boottime_ms;
use skiff_storage::lease;
use skiff_storage::writer::{self, Client};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const FILE: &str = "leases.json";
const NOTE_INTERVAL: Duration = Duration::from_millis(500);
const EPOCH_INTERVAL: Duration = Duration::from_secs(1);
const RENEW_INTERVAL: Duration = Duration::from_millis(500);
const DISABLED_INTERVAL: Duration = Duration::from_secs(2);
/// Renewals begin when less than this remains of the leader's lease, so a healthy cluster writes none.
const RENEW_BELOW_MS: u64 = 3500;

/// The pods that the node is certain to own, because the leader's lease is valid.
pub struct Owned {
    pub until_ms: u64,
    /// The runtime's directory of each pod that has a lease, by UID.
    pub pods: BTreeMap<String, PathBuf>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Note {
    node: String,
    epoch: u64,
    until_ms: u64,
    pods: Vec<NotedPod>,
}

#[derive(Serialize, Deserialize)]
struct NotedPod {
    dir: PathBuf,
    /// By image.
    clients: BTreeMap<String, Client>,
}

impl Note {
    fn is_due(&self, now_ms: u64) -> bool {
        self.until_ms < now_ms + RENEW_BELOW_MS
    }
}

/// The pods whose leases Ceph may extend: those with the client of a replicated volume.
fn noted_pods(pods: BTreeMap<String, PathBuf>, attachments: &[Attachment]) -> Vec<NotedPod> {
    let noted = pods.into_iter().map(|(uid, dir)| {
        let used = attachments.iter().filter(|attachment| attachment.pods().any(|pod| pod == uid));
        let clients = used.filter_map(|attachment| Some((attachment.image.clone(), attachment.client.clone()?)));
        NotedPod { dir, clients: clients.collect() }
    });
    noted.filter(|pod| !pod.clients.is_empty()).collect()
}

/// Runs in the agent.
pub async fn note(storage: &NodeStorage, owned: impl Fn() -> Option<Owned>) -> TaskResult {
    let epoch = watch::Sender::new(None);

    tokio::select! {
        ended = follow_epoch(storage, &epoch) => ended,
        ended = write_notes(storage, &epoch, owned) => ended,
    }
}

async fn follow_epoch(storage: &NodeStorage, epoch: &watch::Sender<Option<u64>>) -> TaskResult {
    loop {
        storage.wait_until_enabled().await?;
        match lease::epoch(&storage.bridge, &storage.node).await {
            Ok(current) => {
                epoch.send_replace(Some(current));
            }
            Err(error) => tracing::debug!("cannot read the storage lease: {error:#}"),
        }
        sleep(EPOCH_INTERVAL).await;
    }
}

async fn write_notes(
    storage: &NodeStorage,
    epoch: &watch::Sender<Option<u64>>,
    owned: impl Fn() -> Option<Owned>,
) -> TaskResult {
    loop {
        sleep(NOTE_INTERVAL).await;
        storage.wait_until_enabled().await?;

        // The epoch comes first: any later move of these pods then needs a revocation of it.
        let Some(epoch) = *epoch.borrow() else { continue };
        let Some(owned) = owned() else { continue };

        // The leader is waiting for these leases to expire.
        let pods = if storage.is_excluded() { Vec::new() } else { noted_pods(owned.pods, &storage.attachments()?) };
        let note = Note { node: storage.node.clone(), epoch, until_ms: owned.until_ms, pods };
        tasks::report(paths::write_json(&storage.paths.run.join(FILE), &note));
    }
}

/// Runs in the data plane process.
pub async fn extend(agent_dir: PathBuf) -> TaskResult {
    let paths = Paths::of(&agent_dir)?;
    let bridge = Bridge::new(&paths);

    loop {
        if paths.run.exists() {
            sleep(RENEW_INTERVAL).await;
        } else {
            skiff_daemon::polling::next_round(DISABLED_INTERVAL).await;
        }

        let note = paths::read_json::<Note>(&paths.run.join(FILE))?;
        let due = note.filter(|note| note.is_due(boottime_ms()));
        tasks::report(match due {
            Some(note) => extend_once(&bridge, &note).await,
            None => Ok(()),
        });
    }
}

async fn extend_once(bridge: &Bridge, note: &Note) -> Result<()> {
    // A node whose pods are gone must not keep them from moving.
    let checks = note
        .pods
        .iter()
        .map(async |pod| anyhow::Ok((extend_pod(pod, 0).await && is_writer(bridge, pod).await?).then_some(pod)));
    let confirmed = join_all(checks).await.into_iter().filter_map(Result::transpose).collect::<Result<Vec<_>>>()?;
    if confirmed.is_empty() {
        return Ok(());
    }

    if let Some(deadline_ms) = lease::renew(bridge, &note.node, note.epoch, boottime_ms).await? {
        join_all(confirmed.into_iter().map(|pod| extend_pod(pod, deadline_ms))).await;
    }
    Ok(())
}

async fn is_writer(bridge: &Bridge, pod: &NotedPod) -> Result<bool> {
    for (image, client) in &pod.clients {
        if !writer::is_writer(bridge, image, client).await? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns whether the pod's helper has responded. A deadline in the past changes nothing.
async fn extend_pod(pod: &NotedPod, deadline_ms: u64) -> bool {
    let extended = timeout(RENEW_INTERVAL, skiff_runtime::Pod::extend_lease(&pod.dir, deadline_ms)).await;
    tracing::debug!(dir = %pod.dir.display(), deadline_ms, ?extended, "extending a lease through Ceph");
    matches!(extended, Ok(Ok(())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn renewals_begin_shortly_before_the_leaders_lease_expires() {
        let note = Note { node: String::new(), epoch: 0, until_ms: 10_000, pods: Vec::new() };
        for (now_ms, expected) in [(0, false), (6500, false), (6501, true), (20_000, true)] {
            assert_eq!(note.is_due(now_ms), expected, "at {now_ms}");
        }
    }

    #[test]
    fn only_owned_pods_with_a_client_are_noted() {
        let client = json!({"address": "a:0/1", "machine": "m"});
        let target = |uid: &str| format!("/var/lib/kubelet/pods/{uid}/volumes/mount");
        let attachments: Vec<Attachment> = skiff_json::from_value(json!([
            {"image": "data", "client": client, "targets": [target("db"), target("moved")]},
            {"image": "log", "client": client, "targets": [target("db")]},
            {"image": "unfinished", "targets": [target("starting")]},
        ]))
        .unwrap();

        for (uid, expected) in [("db", vec![vec!["data", "log"]]), ("starting", vec![]), ("stateless", vec![])] {
            let noted = noted_pods(BTreeMap::from([(uid.into(), PathBuf::new())]), &attachments);
            let images: Vec<Vec<&str>> =
                noted.iter().map(|pod| pod.clients.keys().map(String::as_str).collect()).collect();
            assert_eq!(images, expected, "{uid}");
        }
    }
}
