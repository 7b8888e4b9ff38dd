//! The requests and checks with which moves and restores reach replicated volumes.

use crate::admin;
use anyhow::{Context as _, ensure};
use serde::de::DeserializeOwned;
use skiff_client::{Api, ResultExt as _};
use skiff_console::units::binary_bytes;
use skiff_json::json;
use skiff_routes::storage::STATUS;
use skiff_routes::volumes::REPLICATED;
use skiff_storage::status::{Health, MachineState, Status};
use skiff_storage::volume_moves::MovedVolume;
use skiff_storage::volume_restores::{ReplicatedAction, ReplicatedRequest};

pub async fn call<T: DeserializeOwned>(
    api: &Api,
    node: &str,
    volume: &MovedVolume,
    action: ReplicatedAction,
) -> anyhow::Result<T> {
    let request = ReplicatedRequest { action, volume: volume.clone() };
    Ok(skiff_json::from_value(admin::request(api, &REPLICATED.at(node), &request).await?)?)
}

/// The state of the replicated storage.
pub struct Pool(Status);

impl From<Status> for Pool {
    fn from(status: Status) -> Pool {
        Pool(status)
    }
}

impl Pool {
    pub async fn load(api: &Api) -> anyhow::Result<Pool> {
        let status = api.request(&STATUS, &()).await.if_supported();
        Ok(Pool(status.context("reading the status of the replicated storage")?.unwrap_or_default()))
    }

    pub fn is_enabled(&self) -> bool {
        self.0.health != Health::Disabled
    }

    /// A machine that holds a copy. Fails unless the storage takes writes.
    pub fn machine(&self) -> anyhow::Result<&str> {
        ensure!(self.is_enabled(), "replicated storage is not enabled; run `skiff storage enable`");

        let is_available = matches!(self.0.health, Health::Healthy | Health::Rebuilding | Health::Degraded);
        let machine = self.0.machines.iter().find(|machine| is_available && machine.state == MachineState::Up);
        machine
            .map(|machine| machine.node.as_str())
            .context("the replicated storage is not available; see `skiff storage status`")
    }

    /// Checks that new volumes of this size can be created.
    pub fn check_space(&self, bytes: u64) -> anyhow::Result<()> {
        let free = self.0.capacity_bytes.saturating_sub(self.0.reserved_bytes);
        ensure!(
            bytes <= free,
            "the replicated storage has too little space: {} are requested, and {} are free; delete claims or \
             snapshots, or run `skiff storage add`",
            binary_bytes(bytes),
            binary_bytes(free)
        );
        Ok(())
    }
}

/// Checks that data fits into a replicated volume. A `local-path` volume can outgrow its claim.
pub fn check_fits(volume: &MovedVolume, bytes: u64) -> anyhow::Result<()> {
    // The file system needs some space itself.
    let suggested_mib = (bytes + bytes / 4).div_ceil(1 << 20) + 64;
    let patch = json!({"spec": {"resources": {"requests": {"storage": format!("{suggested_mib}Mi")}}}});

    ensure!(
        bytes < volume.size_bytes(),
        "the data of {volume} ({}) does not fit into the {} of its claim; enlarge that first with `kubectl patch pvc {} \
         -n {} -p '{patch}'`",
        binary_bytes(bytes),
        volume.size,
        volume.claim,
        volume.namespace
    );
    Ok(())
}
