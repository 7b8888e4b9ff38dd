//! Reports the volumes of this node that complete no I/O. Ceph may be healthy while only this node does not reach it.

use super::path;
use crate::node::NodeStorage;
use anyhow::Result;
use futures_util::future::join_all;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_storage::measured::TIMEOUT_MS;
use skiff_types::replicated::{DRIVER, OSD_PORTS};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(5);
/// Longer than the stall from the loss or the exclusion of a storage machine.
const STALL_MAX: Duration = Duration::from_secs(20);

/// The numbers of completed reads and writes of a block device. One is `None` while none of its kind is in flight.
type Progress = [Option<u64>; 2];

/// Source of the formats: Linux's `Documentation/ABI/stable/sysfs-block`, `stat` and `inflight`.
fn progress(stat: &str, inflight: &str) -> Progress {
    let number = |text: &str, index| text.split_whitespace().nth(index)?.parse::<u64>().ok();
    [(0, 0), (4, 1)].map(|(completed, waiting)| number(stat, completed).filter(|_| number(inflight, waiting) > Some(0)))
}

fn is_stuck(before: Progress, now: Progress) -> bool {
    before.iter().zip(now).any(|(before, now)| now.is_some() && *before == now)
}

/// The mount table has the device's number. A call on the file system itself could hang.
fn read_progress(mounts: &str, image: &str) -> Option<Progress> {
    let suffix = format!("/{DRIVER}/volumes/{image}");
    let mut fields = mounts.lines().map(|line| line.split(' ').collect::<Vec<_>>());
    let fields = fields.rfind(|fields| fields.get(4).is_some_and(|point| point.ends_with(&suffix)))?;

    // The device is gone if the volume has just been detached.
    let read = |file: &str| std::fs::read_to_string(format!("/sys/dev/block/{}/{file}", fields[2])).ok();
    Some(progress(&read("stat")?, &read("inflight")?))
}

pub(crate) async fn watch_volumes(storage: Arc<NodeStorage>) -> TaskResult {
    let mut seen = BTreeMap::new();

    loop {
        storage.wait_until_enabled().await?;

        let stalled = tasks::report(storage.stalled_volumes(&mut seen)).unwrap_or_default();
        let message = if stalled.is_empty() { None } else { Some(storage.explain_stall(&stalled).await) };
        *storage.faults.stall.lock() = message;
        tokio::time::sleep(INTERVAL).await;
    }
}

impl NodeStorage {
    /// `seen` has each image's last progress, and when that last moved.
    fn stalled_volumes(&self, seen: &mut BTreeMap<String, (Progress, Instant)>) -> Result<Vec<String>> {
        let before = std::mem::take(seen);
        let attachments = self.attachments()?;
        if attachments.is_empty() {
            return Ok(Vec::new());
        }

        let mounts = String::from_utf8_lossy(&std::fs::read("/proc/self/mountinfo")?).into_owned();
        let mut stalled = Vec::new();
        for attachment in attachments {
            let Some(now) = read_progress(&mounts, &attachment.image) else { continue };
            let stuck = before.get(&attachment.image).filter(|(before, _)| is_stuck(*before, now));
            let since = stuck.map_or_else(Instant::now, |(_, since)| *since);

            if since.elapsed() >= STALL_MAX {
                stalled.push(attachment.described().to_string());
            }
            seen.insert(attachment.image, (now, since));
        }
        Ok(stalled)
    }

    async fn explain_stall(&self, volumes: &[String]) -> String {
        let monitors = self.spec().map(|spec| spec.monitors.clone()).unwrap_or_default();
        let probes = monitors.iter().map(async |monitor| {
            let is_reached = path::reaches(monitor.address, Duration::from_millis(TIMEOUT_MS)).await;
            (!is_reached).then_some(monitor.daemon.node.as_str())
        });
        let unreached: Vec<_> = join_all(probes).await.into_iter().flatten().collect();

        let peers = if unreached.is_empty() { "the storage machines".into() } else { unreached.join(" and ") };
        format!(
            "reads or writes of {} do not complete; check that it reaches ports {} to {} of {peers}, or drain it",
            volumes.join(", "),
            OSD_PORTS.start(),
            OSD_PORTS.end(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_is_stuck_if_one_kind_of_request_waits_and_none_of_it_completes() {
        let sample = |(reads, writes, inflight)| progress(&format!("  {reads} 0 8 1  {writes} 0 8 1 0"), inflight);

        for (case, before, now, expected) in [
            ("idle", (1, 1, "0 0"), (1, 1, "0 0"), false),
            ("busy", (1, 1, "0 4"), (1, 9, "0 4"), false),
            ("a first write", (1, 1, "0 0"), (1, 1, "0 1"), false),
            ("a write waits", (1, 1, "0 1"), (1, 1, "0 1"), true),
            ("only reads complete", (1, 1, "2 1"), (7, 1, "2 1"), true),
            ("a read waits", (1, 1, "1 0"), (1, 5, "1 0"), true),
        ] {
            assert_eq!(is_stuck(sample(before), sample(now)), expected, "{case}");
        }
    }
}
