//! Continues a cluster from one server's data, after a restore or a recovery from lost quorum.
//!
//! Both leave a marker file. At the next start the server checks its flags against it, and lets new machines take over
//! the Nodes of the former servers.

use crate::{Options, ServerState, operations};
use anyhow::{Context as _, ensure};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use skiff_apiserver::PatchType;
use skiff_json::json;
use skiff_store::{KeyRange, Op, RangeRequest, Recovery, Revision, Txn};
use skiff_types::cidr::Cidr;
use std::collections::BTreeMap;
use std::path::Path;

/// The marker, in `server/`.
const FILE: &str = "restored.json";
/// Followed by the name of a former server that has not started since.
pub(crate) const FORMER_SERVER_KEYS: &str = "/skiff/backup/former-servers/";

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Marker {
    pub servers: Vec<String>,
    /// As in [`skiff_backup::Manifest`].
    pub flags: BTreeMap<String, Vec<String>>,
}

impl Marker {
    pub fn write(&self, server_dir: &Path) -> anyhow::Result<()> {
        let path = server_dir.join(FILE);
        skiff_runtime::private::write(&path, &skiff_json::to_vec(self)?)
            .with_context(|| format!("writing {}", path.display()))
    }

    fn read(options: &Options) -> Option<Marker> {
        skiff_json::from_slice(&std::fs::read(options.data_dir.join("server").join(FILE)).ok()?).ok()
    }
}

/// The revision at which a cluster continues from data at `revision`. It is above every revision that the lost servers
/// or an earlier restore reached, because it follows the clock at 100,000 a second, which is more than a store writes.
pub fn next_revision(revision: Revision, now: Timestamp) -> Revision {
    const EPOCH_MICROSECONDS: i64 = 1_767_225_600_000_000;
    let clock_revision = u64::try_from((now.as_microsecond() - EPOCH_MICROSECONDS) / 10).unwrap_or(0);
    // Otherwise the clock is wrong.
    if clock_revision > revision { clock_revision } else { revision + 1_000_000_000 }
}

/// Makes a stopped server's data a cluster of one, and keeps a copy of the old store.
pub fn recover(data_dir: &Path) -> anyhow::Result<Recovery> {
    let dir = data_dir.join("server");
    let next = |revision| next_revision(revision, Timestamp::now());
    let recovery = skiff_store::recover_at(&dir.join("store"), None, true, Some(&next))?;
    Marker { servers: recovery.lost.iter().map(|member| member.name.clone()).collect(), ..Marker::default() }
        .write(&dir)?;
    Ok(recovery)
}

/// Recovers this server's data once its store has stopped.
pub(crate) async fn recover_and_restart(options: &Options) -> anyhow::Result<()> {
    for _ in 0..100 {
        if skiff_store::reserve(&options.data_dir.join("server/store")).is_ok() {
            break;
        }
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    let recovery = recover(&options.data_dir).context("recovering from lost quorum")?;
    tracing::warn!(old_store = %recovery.backup.display(), "restarting as the only server, as `skiff recover` requested");
    skiff_daemon::process::request_restart();
    Ok(())
}

/// Rejects address ranges in which the restored pods and Services do not fit.
pub(crate) fn check_flags(options: &Options) -> anyhow::Result<()> {
    let Some(marker) = Marker::read(options) else { return Ok(()) };
    for (flag, value) in [("cluster-cidr", &options.cluster_cidr), ("service-cidr", &options.service_cidr)] {
        let Some(stored) = marker.flags.get(flag).and_then(|values| values.first()) else { continue };
        let stored_ranges = Cidr::list(stored).unwrap_or_default();
        let flag_ranges = Cidr::list(value).unwrap_or_default();
        ensure!(
            flag_ranges.starts_with(&stored_ranges),
            "the restored cluster has --{flag} {stored}, not {value}; start the server with that value"
        );
    }
    Ok(())
}

/// Runs once the API is ready, and before this server's agent joins.
pub(crate) async fn finish(server: &ServerState) -> anyhow::Result<()> {
    let options = &server.options;
    let key = |name: &str| format!("{FORMER_SERVER_KEYS}{name}");
    if let Some(marker) = Marker::read(options) {
        operations::stored::stop_after_restore(server).await?;
        for name in &marker.servers {
            server.store.txn(Txn::of(Op::put(key(name), ""))).await?;
        }
        std::fs::remove_file(options.data_dir.join("server").join(FILE))?;
    }

    let request = RangeRequest { range: KeyRange::key(key(&options.name)), serializable: true, ..Default::default() };
    if server.store.range(request).await?.kvs.is_empty() {
        return Ok(());
    }

    if options.agent_flags.is_some() && !options.data_dir.join("agent/node.crt").exists() {
        take_over_node(server).await?;
    }
    server.store.txn(Txn::of(Op::delete(key(&options.name)))).await?;
    Ok(())
}

/// Releases the Node of the machine that this one replaces, and names the volumes that were lost with it.
async fn take_over_node(server: &ServerState) -> anyhow::Result<()> {
    let name = &server.options.name;
    let dir = server.options.data_dir.join("agent/volumes");

    let nodes = skiff_api::kinds::by_resource("", "v1", "nodes").context("nodes are not served")?;
    let patch = json!({"metadata": {"annotations": {skiff_types::keys::NODE_KEY_HASH: null}}});
    match server.client()?.patch(&nodes, "", name, "", PatchType::Merge, &patch).await {
        Err(status) if status.code == 404 => {}
        released => drop(released?),
    }

    for volume in super::create::volumes(server).await? {
        if volume.node == *name && !dir.join(&volume.directory).exists() {
            let message = format!(
                "the volume of {volume} was lost with the former machine, and its pods wait for it; if a backup has it, \
                 run `skiff backup restore --volumes-only` here, and otherwise `skiff start-empty volume {}`",
                volume.directory
            );
            super::event::warn(server, "VolumeLost", &message).await;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revisions_are_never_reused() {
        let at = |time: &str| time.parse::<Timestamp>().unwrap();
        let first = next_revision(500, at("2026-12-01T00:00:00Z"));

        // The same backup, restored again after a minute of 50,000 writes a second.
        assert!(next_revision(500, at("2026-12-01T00:01:00Z")) > first + 3_000_000);
        assert_eq!(next_revision(first, Timestamp::UNIX_EPOCH), first + 1_000_000_000);
        assert!(next_revision(first, at("2500-01-01T00:00:00Z")) < 1 << 53, "JavaScript clients read it exactly");
    }
}
