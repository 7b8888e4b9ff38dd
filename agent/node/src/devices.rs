//! Opens the node to device plugins, and keeps its status in step with what they offer.

use super::link::Link;
use skiff_devices::Devices;
use std::path::Path;
use std::time::Duration;

/// Each change is a write to the store, and a plugin may change its mind all the time.
const TELL_AT_MOST_EVERY: Duration = Duration::from_millis(500);

/// A node runs also where no plugin can reach it.
pub fn start(link: &Link, dir: &Path) -> Devices {
    let devices = Devices::open(link.dir().join("devices.json"), skiff_runtime::boot_id());
    if let Err(error) = devices.listen(dir) {
        tracing::warn!(
            "device plugins cannot register in {}: {error}; give another --device-plugin-dir",
            dir.display()
        );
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
            tokio::time::sleep(TELL_AT_MOST_EVERY).await;
        }
    });
    devices
}
