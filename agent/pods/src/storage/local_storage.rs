//! Ephemeral storage limits for emptyDirs, container writable layers and logs.
//!
//! Measuring requires a file walk, so it is skipped while the pod's CPU time is unchanged. In-memory volumes are not
//! measured, because the kernel enforces their size.

use crate::spec::critical::is_critical;
use crate::spec::translate::PodPaths;
use crate::storage::disk_usage::{DiskUsage, disk_usage};
use k8s_openapi::api::core::v1::{Pod, Volume};
use skiff_json::json;
use skiff_objects::pod_resources::pod_total;
use skiff_runtime::{Phase, Pod as RuntimePod};
use skiff_types::quantity::Quantity;
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Minimum interval between measurements.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The pause after a walk is at least this multiple of its duration.
const PAUSE_FACTOR: u32 = 50;

/// The files in a pod's directory that its containers can write to.
pub const ETC_FILES: [&str; 3] = ["hosts", "hostname", "resolv.conf"];

/// A pod's ephemeral storage limits.
#[derive(Debug, Clone, Default)]
pub struct StorageLimits {
    /// All disk-backed emptyDirs, including those without a limit.
    volumes: Vec<(String, Option<Quantity>)>,
    containers: Vec<(String, Quantity)>,
    /// The limit for the entire pod.
    pod: Option<Quantity>,
}

/// A pod's disk usage, by volume and by container.
#[derive(Debug, Clone, Default)]
pub struct StorageUsage {
    pub volumes: BTreeMap<String, DiskUsage>,
    /// Writable layers, logs and termination messages.
    pub containers: BTreeMap<String, DiskUsage>,
    /// Logs only.
    pub logs: BTreeMap<String, DiskUsage>,
    /// `/etc/hosts`, `/etc/hostname` and `/etc/resolv.conf`, which containers can write to.
    pub etc_files: DiskUsage,
}

impl StorageUsage {
    /// Walks the pod's files. `volumes` names the volumes to count.
    pub fn measure<'a>(volumes: impl Iterator<Item = &'a str>, sandbox: &RuntimePod, paths: &PodPaths) -> StorageUsage {
        let volumes = volumes.map(|name| (name.to_owned(), disk_usage(&paths.volumes().join(name))));
        let mut usage = StorageUsage { volumes: volumes.collect(), ..StorageUsage::default() };
        for log in std::fs::read_dir(&paths.logs).into_iter().flatten().flatten() {
            usage.containers.insert(log.file_name().to_string_lossy().into_owned(), disk_usage(&log.path()));
        }
        usage.logs = usage.containers.clone();

        for (name, used) in &mut usage.containers {
            *used += disk_usage(&super::kept_files::root(sandbox).join(name));
        }
        for container in sandbox.state().containers.iter().filter(|container| container.phase != Phase::Exited) {
            let name = container.id.rsplit_once('-').map_or("", |(name, _)| name);
            for dir in [sandbox.upper_dir(&container.id), sandbox.image_volumes_dir(&container.id)] {
                *usage.containers.entry(name.to_owned()).or_default() += disk_usage(&dir);
            }
        }

        let size =
            |path: PathBuf| DiskUsage { bytes: path.metadata().map_or(0, |file| file.blocks() * 512), inodes: 1 };
        for message in std::fs::read_dir(paths.dir.join("messages")).into_iter().flatten().flatten() {
            let id = message.file_name().to_string_lossy().into_owned();
            let name = id.rsplit_once('-').map_or("", |(name, _)| name);
            *usage.containers.entry(name.to_owned()).or_default() += size(message.path());
        }

        for name in ETC_FILES {
            usage.etc_files += size(paths.dir.join(name));
        }
        usage
    }

    pub fn total(&self) -> DiskUsage {
        let mut total = self.etc_files;
        for usage in self.volumes.values().chain(self.containers.values()) {
            total += *usage;
        }
        total
    }
}

impl StorageLimits {
    /// `None` if the pod has no limits.
    pub fn of(pod: &Pod) -> Option<StorageLimits> {
        let spec = pod.spec.as_ref().filter(|_| !is_critical(pod))?;
        let limit = |volume: &Volume| {
            let dir = volume.empty_dir.as_ref().filter(|dir| dir.medium.as_deref().unwrap_or_default().is_empty())?;
            let limit = dir.size_limit.as_ref().and_then(|limit| Quantity::parse(&limit.0).ok());
            Some((volume.name.clone(), limit.filter(|limit| limit.value() > 0)))
        };

        let name = "ephemeral-storage";
        let containers = spec.containers.iter().filter_map(|container| {
            let limit = container.resources.as_ref()?.limits.as_ref()?.get(name)?;
            let limit = Quantity::parse(&limit.0).ok().filter(|limit| !limit.is_zero())?;
            Some((container.name.clone(), limit))
        });

        let limits = StorageLimits {
            volumes: spec.volumes.iter().flatten().filter_map(limit).collect(),
            containers: containers.collect(),
            pod: pod_total(&json!(pod), "limits").remove(name),
        };
        (limits.pod.is_some() || limits.volumes.iter().any(|(_, limit)| limit.is_some())).then_some(limits)
    }

    /// The eviction message for the first exceeded limit, in the kubelet's wording.
    fn exceeded_limit(&self, usage: &StorageUsage) -> Option<String> {
        let exceeds = |used: u64, limit: &Quantity| i64::try_from(used).unwrap_or(i64::MAX) > limit.value();
        let used = |usages: &BTreeMap<String, DiskUsage>, name: &str| usages.get(name).map_or(0, |usage| usage.bytes);

        for (name, limit) in &self.volumes {
            if let Some(limit) = limit.as_ref().filter(|limit| exceeds(used(&usage.volumes, name), limit)) {
                return Some(format!("Usage of EmptyDir volume \"{name}\" exceeds the limit \"{limit}\". "));
            }
        }

        if let Some(limit) = self.pod.as_ref().filter(|limit| exceeds(usage.total().bytes, limit)) {
            return Some(format!("Pod ephemeral local storage usage exceeds the total limit of containers {limit}. "));
        }

        let (name, limit) =
            self.containers.iter().find(|(name, limit)| exceeds(used(&usage.containers, name), limit))?;
        Some(format!("Container {name} exceeded its local ephemeral storage limit \"{limit}\". "))
    }

    /// Waits until the pod exceeds a limit, and returns the eviction message.
    pub async fn wait_until_exceeded(self, sandbox: RuntimePod, paths: PodPaths) -> String {
        let mut measured_us = 0;
        let mut interval = POLL_INTERVAL;
        loop {
            tokio::time::sleep(interval).await;
            let used_us = sandbox.cpu_usage_us();
            if used_us > 0 && used_us == measured_us {
                continue;
            }

            let limits = self.clone();
            let sandbox = sandbox.clone();
            let paths = paths.clone();
            let started_at = Instant::now();
            let measure =
                move || StorageUsage::measure(limits.volumes.iter().map(|(name, _)| name.as_str()), &sandbox, &paths);
            let usage = tokio::task::spawn_blocking(measure).await;
            if let Some(message) = self.exceeded_limit(&usage.unwrap_or_default()) {
                return message;
            }

            measured_us = used_us;
            interval = POLL_INTERVAL.max(started_at.elapsed() * PAUSE_FACTOR);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::Value;

    fn pod(limits: [&str; 2], size_limit: Value) -> Pod {
        let container = |name: &str, limit: &str| match limit {
            "" => json!({ "name": name }),
            limit => json!({"name": name, "resources": {"limits": {"ephemeral-storage": limit}}}),
        };
        let volumes = json!([{"name": "v", "emptyDir": {"sizeLimit": size_limit}},
            {"name": "m", "emptyDir": {"medium": "Memory", "sizeLimit": "1"}}]);
        let containers = json!([container("a", limits[0]), container("b", limits[1])]);
        skiff_json::from_value(json!({"spec": {"containers": containers, "volumes": volumes}})).unwrap()
    }

    #[test]
    fn reports_first_exceeded_limit() {
        let check = |limits: [&str; 2], size_limit: Value, used: [u64; 3], expected: &str| {
            let limits = StorageLimits::of(&pod(limits, size_limit)).unwrap();
            let [volume, a, b] = used.map(|mib| DiskUsage { bytes: mib << 20, inodes: 1 });
            let usage = StorageUsage {
                volumes: [("v".into(), volume)].into(),
                containers: [("a".into(), a), ("b".into(), b)].into(),
                ..StorageUsage::default()
            };

            assert_eq!(limits.exceeded_limit(&usage).unwrap_or_default(), expected);
        };

        check(["", ""], json!("1Mi"), [1, 9, 9], "");
        check(["", ""], json!("1Mi"), [2, 9, 9], "Usage of EmptyDir volume \"v\" exceeds the limit \"1Mi\". ");
        check(["2Mi", "4Mi"], Value::Null, [4, 1, 1], "");

        let pod_message = "Pod ephemeral local storage usage exceeds the total limit of containers 6Mi. ";
        check(["2Mi", "4Mi"], Value::Null, [5, 1, 1], pod_message);

        let container_message = "Container a exceeded its local ephemeral storage limit \"2Mi\". ";
        check(["2Mi", "4Mi"], Value::Null, [0, 3, 1], container_message);
    }

    #[test]
    fn unlimited_and_critical_pods_are_not_monitored() {
        assert!(StorageLimits::of(&pod(["", ""], Value::Null)).is_none());
        let mut critical = pod(["1Mi", ""], Value::Null);
        critical.spec.as_mut().unwrap().priority = Some(2_000_000_000);
        assert!(StorageLimits::of(&critical).is_none());
    }
}
