//! Pod network and disk usage for the kubelet Summary API and volume metrics. It requires directory walks and CSI
//! calls, so it is not part of the samples sent with heartbeats.

use super::disk_cache::{DiskCache, Measurement};
use super::summary::time;
use skiff_daemon::metrics::{family, labels};
use skiff_json::{Value, json};
use skiff_pods::{DiskUsage, PodDirectory, PodSnapshot, claim_of};
use skiff_volumes::{VolumeStats, VolumeUsage};
use std::collections::BTreeMap;
use std::time::Instant;

/// A volume's field in the summary, its metric, and its value.
type VolumeMetric = (&'static str, &'static str, fn(&VolumeStats) -> Option<i64>);

const VOLUME_METRICS: [VolumeMetric; 6] = [
    ("availableBytes", "kubelet_volume_stats_available_bytes", |stats| Some(stats.bytes?.available)),
    ("capacityBytes", "kubelet_volume_stats_capacity_bytes", |stats| Some(stats.bytes?.total)),
    ("usedBytes", "kubelet_volume_stats_used_bytes", |stats| Some(stats.bytes?.used)),
    ("inodesFree", "kubelet_volume_stats_inodes_free", |stats| Some(stats.inodes?.available)),
    ("inodes", "kubelet_volume_stats_inodes", |stats| Some(stats.inodes?.total)),
    ("inodesUsed", "kubelet_volume_stats_inodes_used", |stats| Some(stats.inodes?.used)),
];

/// The usage of the file systems, or project quotas, behind the PVCs that are directories of this node.
pub fn local_volumes(pods: &PodDirectory) -> Vec<VolumeStats> {
    let mut paths = BTreeMap::new();
    for (_, pod) in pods.all() {
        let volumes = pod.object.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        paths.extend(
            volumes.filter_map(|volume| Some((claim_of(&pod.object, volume)?.0, pod.volume_path(&volume.name)?))),
        );
    }

    let measure = |((namespace, claim), path): (_, std::path::PathBuf)| {
        let disk = nix::sys::statvfs::statvfs(&path).ok()?;
        let usage = |[total, free, available]: [u64; 3], size: u64| {
            let [total, used, available] =
                [total, total.saturating_sub(free), available].map(|blocks| (blocks * size) as i64);
            Some(VolumeUsage { total, used, available, ..Default::default() })
        };
        let bytes = usage([disk.blocks(), disk.blocks_free(), disk.blocks_available()], disk.fragment_size());
        let inodes = usage([disk.files(), disk.files_free(), disk.files_available()], 1);
        Some(VolumeStats { namespace, claim, bytes, inodes })
    };
    paths.into_iter().filter_map(measure).collect()
}

/// Formats volume metrics for `/metrics`.
pub fn metrics(volumes: &[VolumeStats]) -> String {
    let claim_labels =
        |stats: &VolumeStats| labels(&[("namespace", &stats.namespace), ("persistentvolumeclaim", &stats.claim)]);
    let families = VOLUME_METRICS.map(|(_, name, read_metric)| {
        let series = volumes.iter().filter_map(|stats| Some((claim_labels(stats), read_metric(stats)? as f64)));
        family(name, "Volume usage of a PVC, as its driver or file system reports it", series)
    });
    families.concat()
}

/// Adds network and disk usage to each pod of a summary.
pub fn complete(mut summary: Value, pods: &PodDirectory, volumes: &[VolumeStats], cache: &mut DiskCache) -> Value {
    cache.expire(Instant::now());

    let node_fs = summary["node"]["fs"].clone();
    for entry in summary["pods"].as_array_mut().into_iter().flatten() {
        let [namespace, name, uid] =
            ["namespace", "name", "uid"].map(|field| entry["podRef"][field].as_str().unwrap_or_default());
        let Some(pod) = pods.get(namespace, name).filter(|pod| pod.uid == uid) else { continue };
        let helper_pid = pod.sandbox.as_ref().filter(|_| pod.own_network).and_then(|sandbox| sandbox.helper_pid().ok());
        if let Some(table) = helper_pid.and_then(|pid| std::fs::read_to_string(format!("/proc/{pid}/net/dev")).ok()) {
            entry["network"] = network(&table);
            entry["network"]["time"] = node_fs["time"].clone();
        }
        if let Some(measurement) = cache.get(&pod.uid, || pod.disk_usage()) {
            disks(entry, &pod, measurement, &node_fs, volumes);
        }
    }
    summary
}

/// Parses `/proc/PID/net/dev` (proc_net(5)) into `eth0`'s counters and a list of all non-loopback interfaces.
fn network(table: &str) -> Value {
    let links = table.lines().filter_map(|line| line.trim().split_once(':')).filter(|(name, _)| *name != "lo");
    let link = |(name, counts): (&str, &str)| {
        let column = |index| counts.split_whitespace().nth(index)?.parse::<u64>().ok();
        json!({"name": name, "rxBytes": column(0), "rxErrors": column(2), "txBytes": column(8), "txErrors": column(10)})
    };
    let interfaces: Vec<_> = links.map(link).collect();
    let mut primary = interfaces.iter().find(|link| link["name"] == "eth0").cloned().unwrap_or_default();
    primary["interfaces"] = interfaces.into();
    primary
}

/// `node_fs` holds the stats of the filesystem that stores the pod's files.
fn disks(entry: &mut Value, pod: &PodSnapshot, measurement: &Measurement, node_fs: &Value, volumes: &[VolumeStats]) {
    let usage = &measurement.usage;
    let fs_stats = |used: DiskUsage| {
        let mut stats = node_fs.clone();
        stats["time"] = time(measurement.at_ms);
        stats["usedBytes"] = used.bytes.into();
        stats["inodesUsed"] = used.inodes.into();
        stats
    };

    entry["ephemeral-storage"] = fs_stats(usage.total());
    for container in entry["containers"].as_array_mut().into_iter().flatten() {
        let name = container["name"].as_str().unwrap_or_default();
        let [layer_and_logs, logs] =
            [&usage.containers, &usage.logs].map(|by_container| by_container.get(name).copied().unwrap_or_default());
        container["rootfs"] = fs_stats(DiskUsage {
            bytes: layer_and_logs.bytes - logs.bytes,
            inodes: layer_and_logs.inodes - logs.inodes,
        });
        container["logs"] = fs_stats(logs);
    }

    let claim_stats = |((namespace, claim), _): ((String, String), bool)| {
        let stats = volumes.iter().find(|stats| stats.namespace == namespace && stats.claim == claim)?;
        let mut volume_entry: Value =
            VOLUME_METRICS.iter().filter_map(|(field, _, read_metric)| Some((*field, read_metric(stats)?))).collect();
        volume_entry["time"] = node_fs["time"].clone();
        volume_entry["pvcRef"] = json!({"name": claim, "namespace": namespace});
        Some(volume_entry)
    };

    let entries = pod.object.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).filter_map(|volume| {
        let mut volume_entry = usage
            .volumes
            .get(&volume.name)
            .copied()
            .map(fs_stats)
            .or_else(|| claim_stats(claim_of(&pod.object, volume)?))?;
        volume_entry["name"] = volume.name.as_str().into();
        Some(volume_entry)
    });
    entry["volume"] = entries.collect();
}
