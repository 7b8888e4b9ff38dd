//! Volume usage statistics, queried from drivers on demand. Slow drivers are skipped.

use crate::records::MountRecord;
use crate::registry::{DriverRegistry, GET_VOLUME_STATS};
use skiff_csi::csi::{NodeGetVolumeStatsRequest, VolumeUsage};
use std::time::Duration;

/// Well below the timeout of a metrics scrape.
const STATS_TIMEOUT: Duration = Duration::from_secs(3);

/// The usage of one PVC's volume.
#[derive(Clone, Debug)]
pub struct VolumeStats {
    pub namespace: String,
    pub claim: String,
    pub bytes: Option<VolumeUsage>,
    pub inodes: Option<VolumeUsage>,
}

pub async fn query(registry: &DriverRegistry, record: MountRecord) -> Option<VolumeStats> {
    let (namespace, claim) = record.claim?;
    let request = NodeGetVolumeStatsRequest {
        volume_id: record.handle,
        volume_path: record.target,
        staging_target_path: record.staging,
    };

    let call = async {
        let driver =
            registry.get(&record.driver).await.ok().filter(|driver| driver.capabilities.has(GET_VOLUME_STATS))?;
        driver.client().await.ok()?.node_get_volume_stats(request).await.ok()
    };
    let usage = tokio::time::timeout(STATS_TIMEOUT, call).await.ok()??.into_inner().usage;

    // A negative value would make the entire summary unparsable.
    let [bytes, inodes] = [1, 2].map(|unit| {
        let mut of_unit = usage.iter().copied().filter(|entry| entry.unit == unit);
        of_unit.find(|entry| entry.available.min(entry.total).min(entry.used) >= 0)
    });
    Some(VolumeStats { namespace, claim, bytes, inodes })
}
