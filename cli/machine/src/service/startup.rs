//! The first steps of a server and of an agent.

use super::data_location;
use crate::missing_data::{ExpectedData, Service};
use skiff_runtime::cgroup::handover;

/// Call it before the options are resolved, because some of them come from the data directory.
pub fn wait_for_data((service, data_dir): (Service, &std::path::Path)) -> anyhow::Result<ExpectedData> {
    let is_installed = data_location::is_installed(data_dir);
    let data = ExpectedData { service, data_dir: data_dir.to_owned(), is_installed };
    data.wait()?;
    Ok(data)
}

/// Undoes `skiff release-cgroup`. A failure is not fatal, because those pods still need the service.
pub fn restore_cgroup_limits() {
    // COMPAT(0.1): those pods are in the unit's cgroup, whose limits `release-cgroup` has lifted.
    match handover::restore() {
        Ok(true) => tracing::info!("restored the resource limits of pods that an older release started"),
        Ok(false) => {}
        Err(error) => {
            tracing::error!("pods that an older release started have no resource limits; recreate them: {error}")
        }
    }
}
