//! Measures the volumes that have a size of their own: those of CSI drivers, and `local-path` volumes with a quota.

use crate::context::Agent;
use skiff_health::disk::Space;
use skiff_health::forecast::Forecast;
use skiff_health::observed::VolumeSpace;
use skiff_pods::Key;
use skiff_storage::local_volumes::LocalVolume;
use skiff_volumes::VolumeStats;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Instant;

#[derive(Default)]
pub struct VolumeMonitor(BTreeMap<Key, (Instant, Forecast)>);

impl VolumeMonitor {
    /// Returns the fullest volumes first.
    pub async fn sample(&mut self, agent: &'static Agent) -> anyhow::Result<Vec<VolumeSpace>> {
        let tables = agent.link.tables().borrow().clone();
        let claims = tables.desired.volumes.keys().zip(tables.desired.volumes.values());
        let local: Vec<_> = claims
            .filter_map(|(claim, volume)| Some((claim.clone(), LocalVolume::of(volume)?.directory.to_owned())))
            .collect();

        let mut spaces: BTreeMap<_, _> = agent.mounts.stats().await.into_iter().filter_map(of_driver).collect();
        if !local.is_empty() {
            spaces.extend(tokio::task::spawn_blocking(|| with_quotas(&agent.link.dir().join("volumes"), local)).await?);
        }
        self.0.retain(|claim, _| spaces.contains_key(claim));

        let mut volumes = Vec::new();
        for (key, space) in spaces {
            let (started, forecast) =
                self.0.entry(key.clone()).or_insert_with(|| (Instant::now(), Forecast::default()));
            let space = space.with_forecast(forecast, started.elapsed());
            volumes.push(VolumeSpace { namespace: key.0, claim: key.1, space });
        }
        volumes.sort_by_key(|volume| (volume.space.full_in_seconds.is_none(), 100 - volume.space.used_percent()));
        Ok(volumes)
    }
}

fn of_driver(stats: VolumeStats) -> Option<(Key, Space)> {
    let bytes = stats.bytes?;
    let inodes = stats.inodes.unwrap_or_default();

    let space = Space {
        used_bytes: bytes.used.unsigned_abs(),
        free_bytes: bytes.available.unsigned_abs(),
        used_inodes: inodes.used.unsigned_abs(),
        free_inodes: inodes.available.unsigned_abs(),
        full_in_seconds: None,
    };
    Some(((stats.namespace, stats.claim), space))
}

/// The kernel reports a directory's project quota as its size. The other volumes are as full as their disk.
fn with_quotas(dir: &Path, volumes: Vec<(Key, String)>) -> Vec<(Key, Space)> {
    let blocks = |path: &Path| nix::sys::statvfs::statvfs(path).map(|stats| stats.blocks()).ok();
    let of_disk = blocks(dir);

    let measure = |(claim, name): (Key, String)| {
        let path = dir.join(name);
        Some((claim, Space::of(&path).ok().filter(|_| blocks(&path) != of_disk)?))
    };
    volumes.into_iter().filter_map(measure).collect()
}
