//! Device plugin registration, and reporting of device counts in the node status.

use crate::context::Agent;
use anyhow::Context as _;
use skiff_daemon::tasks::TaskResult;
use skiff_devices::RegistrationSocket;
use std::time::Duration;

/// Rate limit for status updates: each is a store write, and a plugin may flap.
const MIN_REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// Opens the socket on which plugins register. The node runs without it. A failure is not retried, which would take
/// the plugins of a kubelet on this host when that restarts.
pub fn listen(agent: &Agent) -> Option<RegistrationSocket> {
    let dir = agent.options.settings.device_plugin_dir(&agent.mounts.dir.0);
    let socket = RegistrationSocket::bind(&dir);
    if let Err(error) = &socket {
        tracing::warn!("device plugins cannot register in {}: {error}; use another --device-plugin-dir", dir.display());
    }
    socket.ok()
}

pub async fn serve(agent: &Agent, socket: RegistrationSocket) -> TaskResult {
    agent.devices.serve(&socket).await.context("accepting a device plugin's connection")
}

/// Keeps the device counts in the node's status current.
pub async fn report(agent: &Agent) -> TaskResult {
    let mut offers = agent.devices.offers();
    loop {
        let counts = offers
            .borrow_and_update()
            .iter()
            .map(|(name, offer)| (name.clone(), [offer.count, offer.healthy.len()]))
            .collect();
        agent.link.change_state(|state| state.devices = counts);

        tokio::time::sleep(MIN_REPORT_INTERVAL).await;
        offers.changed().await?;
    }
}
