//! Device plugin registration, and reporting of device counts in the node status.

use super::link::Link;
use skiff_devices::DeviceManager;
use std::path::Path;
use std::time::Duration;

/// Rate limit for status updates: each is a store write, and a plugin may flap.
const MIN_REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// Starts the device manager. The node runs even if plugins cannot register.
pub fn start(link: &Link, dir: &Path) -> DeviceManager {
    let devices = DeviceManager::open(link.dir().join("devices.json"), skiff_runtime::boot_id());
    if let Err(error) = devices.listen(dir) {
        tracing::warn!("device plugins cannot register in {}: {error}; use another --device-plugin-dir", dir.display());
    }
    let (link, mut offers) = (link.clone(), devices.offers());
    offers.mark_changed();
    tokio::spawn(async move {
        while offers.changed().await.is_ok() {
            let counts = offers
                .borrow_and_update()
                .iter()
                .map(|(name, offer)| (name.clone(), [offer.count, offer.healthy.len()]))
                .collect();
            link.change_state(|state| state.devices = counts);
            tokio::time::sleep(MIN_REPORT_INTERVAL).await;
        }
    });
    devices
}
