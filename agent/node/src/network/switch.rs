//! Follows the order of `skiff cluster encrypt`, and remembers it for a start without a server.

use anyhow::Context as _;
use parking_lot::Mutex;
use skiff_base::atomic::{AtomicFile, Durability};
use skiff_network::{Network, Overlay};
use skiff_routing::encryption::{Order, Stage};
use std::path::{Path, PathBuf};
use tokio::sync::watch;

pub struct EncryptionSwitch {
    /// The value of `--overlay`.
    configured: Overlay,
    /// It exists while an order overrides that value.
    marker: PathBuf,
    pub stage: watch::Sender<Stage>,
    /// Why the last change has failed.
    pub failure: Mutex<Option<String>>,
}

impl EncryptionSwitch {
    /// `dir` is the agent's.
    pub fn open(dir: &Path, configured: Overlay) -> EncryptionSwitch {
        let marker = dir.join("encrypted");
        let stage = if configured == Overlay::Wireguard || marker.exists() { Stage::Encrypted } else { Stage::Clear };
        EncryptionSwitch { configured, marker, stage: watch::Sender::new(stage), failure: Mutex::default() }
    }

    /// The overlay that carries pod traffic now.
    pub fn overlay(&self) -> Overlay {
        if *self.stage.borrow() == Stage::Encrypted { Overlay::Wireguard } else { self.configured }
    }

    /// Whether `--overlay` demands encryption, whatever the order is.
    pub fn is_fixed(&self) -> bool {
        self.configured == Overlay::Wireguard
    }

    pub async fn follow(&self, network: &Network, order: Option<Order>) -> anyhow::Result<()> {
        let current = *self.stage.borrow();
        let wanted = current.after(order);
        if self.is_fixed() || (wanted == current && self.failure.lock().is_none()) {
            return Ok(());
        }

        let entered = self.enter(network, wanted).await;
        *self.failure.lock() = entered.as_ref().err().map(|error| format!("{error:#}"));
        entered
    }

    /// The marker comes last, so that a full disk does not cut this node off from the others.
    async fn enter(&self, network: &Network, stage: Stage) -> anyhow::Result<()> {
        network.set_encryption(stage, self.configured).await?;
        if self.stage.send_if_modified(|current| std::mem::replace(current, stage) != stage) {
            tracing::info!(?stage, "the encryption of pod traffic has changed");
        }

        let marker = self.marker.clone();
        let record = move || match stage {
            Stage::Encrypted => AtomicFile::new(&marker, Durability::Durable).write(b""),
            _ if marker.exists() => std::fs::remove_file(&marker),
            _ => Ok(()),
        };
        tokio::task::spawn_blocking(record).await?.with_context(|| format!("updating {}", self.marker.display()))
    }
}
