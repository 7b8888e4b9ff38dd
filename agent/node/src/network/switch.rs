//! Follows the order of `skiff cluster encrypt`, and remembers it for a start without a server.

use anyhow::Context as _;
use parking_lot::Mutex;
use skiff_base::atomic::{AtomicFile, Durability};
use skiff_network::{Network, Overlay};
use skiff_routing::encryption::{Order, Stage};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::watch;

pub struct EncryptionSwitch {
    /// The value of `--overlay`.
    configured: Overlay,
    /// It exists while an order overrides that value.
    marker: PathBuf,
    /// Whether this machine has just joined with the default overlay, and has seen no order yet.
    follows_servers: AtomicBool,
    pub stage: watch::Sender<Stage>,
    /// Why the last change has failed.
    pub failure: Mutex<Option<String>>,
}

impl EncryptionSwitch {
    /// `dir` is the agent's. `is_new` is whether this process has joined the cluster.
    pub fn open(dir: &Path, configured: Overlay, is_new: bool) -> EncryptionSwitch {
        let marker = dir.join("encrypted");
        let stage = if configured == Overlay::Wireguard || marker.exists() { Stage::Encrypted } else { Stage::Clear };
        let follows_servers = AtomicBool::new(is_new && configured == Overlay::Auto);

        EncryptionSwitch {
            configured,
            marker,
            follows_servers,
            stage: watch::Sender::new(stage),
            failure: Mutex::default(),
        }
    }

    /// The order to follow, given the one on the Nodes.
    ///
    /// A cluster that `--overlay wireguard` encrypts has no order, and a new machine without that flag would reach no
    /// pod, so it does as the servers do. Other machines must not: the servers also have keys just after a failed
    /// `skiff cluster encrypt`, and while their owner removes the flag from one node after another.
    pub fn order(&self, given: Option<Order>, do_servers_encrypt: bool) -> Option<Order> {
        if given.is_some() {
            self.follows_servers.store(false, Ordering::Relaxed);
            return given;
        }

        (do_servers_encrypt && self.follows_servers.load(Ordering::Relaxed)).then_some(Order::On)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_machine_with_the_default_overlay_encrypts_because_the_servers_do() {
        for (configured, is_new, orders, do_servers_encrypt, expected) in [
            (Overlay::Auto, true, &[None][..], true, Some(Order::On)),
            (Overlay::Auto, true, &[None], false, None),
            (Overlay::Auto, false, &[None], true, None),
            (Overlay::Vxlan, true, &[None], true, None),
            (Overlay::None, true, &[None], true, None),
            (Overlay::Auto, true, &[Some(Order::Off)], true, Some(Order::Off)),
            (Overlay::Auto, true, &[Some(Order::Prepare), None], true, None),
        ] {
            let switch = EncryptionSwitch::open(Path::new("/nonexistent"), configured, is_new);
            let followed: Vec<_> = orders.iter().map(|given| switch.order(*given, do_servers_encrypt)).collect();

            assert_eq!(followed.last(), Some(&expected), "{configured:?}, new: {is_new}, {orders:?}");
        }
    }
}
