//! How full volumes are, as their drivers say. They are asked when somebody wants to know; one that is slow is left out.

use crate::records::Record;
use crate::registry::{GET_VOLUME_STATS, Registry};
use skiff_csi::csi::{NodeGetVolumeStatsRequest, VolumeUsage};
use std::time::Duration;

/// Well within the time that a scrape of metrics has.
const ANSWER_MAX: Duration = Duration::from_secs(3);

/// Of the volume of one claim.
#[derive(Clone, Debug)]
pub struct VolumeStats {
    pub namespace: String,
    pub claim: String,
    pub bytes: Option<VolumeUsage>,
    pub inodes: Option<VolumeUsage>,
}

pub async fn ask(registry: &Registry, record: Record) -> Option<VolumeStats> {
    let (namespace, claim) = record.claim?;
    let request = NodeGetVolumeStatsRequest {
        volume_id: record.handle,
        volume_path: record.target,
        staging_target_path: record.staging,
    };
    let call = async {
        let driver = registry.get(&record.driver).await.ok().filter(|driver| driver.can.has(GET_VOLUME_STATS))?;
        driver.client().await.ok()?.node_get_volume_stats(request).await.ok()
    };
    let usage = tokio::time::timeout(ANSWER_MAX, call).await.ok()??.into_inner().usage;
    // One number below zero would spoil the whole summary for its readers.
    let [bytes, inodes] = [1, 2].map(|unit| {
        usage.iter().copied().find(|one| one.unit == unit && one.available.min(one.total).min(one.used) >= 0)
    });
    Some(VolumeStats { namespace, claim, bytes, inodes })
}
