//! Stops the agent when a server's response shows that it cannot continue as the node that it started as.

use super::Link;
use crate::membership::identity::{self, Halt};
use crate::network::pod_range;
use anyhow::Context as _;
use skiff_proto::fleet as pb;
use std::path::Path;

impl Link {
    pub(super) fn is_halted(&self) -> bool {
        self.inner.halt.borrow().is_some()
    }

    pub(super) fn check_pod_range(&self, welcome: &pb::Welcome) {
        if pod_range::has_changed(self.dir(), welcome) {
            self.inner.halt.send_replace(Some(Halt::NewPodRange(Box::new(welcome.clone()))));
        }
    }

    pub(super) fn halt_as_duplicate(&self, status: &tonic::Status) -> anyhow::Error {
        self.inner.halt.send_replace(Some(Halt::Duplicate(status.message().to_owned())));
        anyhow::anyhow!("{}", status.message())
    }

    /// Completes when the agent must restart, or fails when it must exit.
    pub async fn halted(&self, data_dir: &Path) -> anyhow::Result<()> {
        let halt = self.inner.halt.subscribe().wait_for(Option::is_some).await?.clone();
        match halt.context("the agent stopped without a reason")? {
            Halt::NewPodRange(welcome) => {
                tracing::warn!("this node's pod range is now {}; restarting to use it", welcome.pod_cidr);
                self.save_welcome(&welcome).context("storing the node's new pod range")?;
                skiff_daemon::process::request_restart();
                self.announce_stop().await;
                Ok(())
            }
            // The stop is not announced, because the node keeps running on the other machine.
            Halt::Duplicate(reason) => {
                crate::membership::enrol::write(&self.dir().join(identity::DUPLICATE), &reason)
                    .context(reason.clone())?;
                anyhow::bail!(identity::duplicate_notice(data_dir).unwrap_or(reason))
            }
        }
    }
}
