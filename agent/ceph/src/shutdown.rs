//! Keeps Ceph running while pods on other machines that shut down still use their volumes.
//!
//! The machines post their notices in a record in Ceph, because the servers may be down already. Each writes before it
//! reads, so of two machines that leave together, at least one sees the other.

use crate::decide::shutdown::{self, Notice, Notices, Verdict};
use crate::node::NodeStorage;
use anyhow::{Context as _, Result};
use skiff_json::json;
use skiff_storage::records::Record;
use skiff_storage::spec::{Phase, Spec};
use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

const RECORD: &str = "skiff.shutdown";
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const RENEW_SECONDS: u64 = 3;
/// A verdict to stop must last this long, so that machines that began together see each other's start and end.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// Ceph recovers from the loss of one machine within this time. After that, waiting helps no volume.
const SILENCE_MAX: Duration = Duration::from_secs(15);

impl NodeStorage {
    /// Runs from the start of a shutdown, and returns when this node's part of Ceph may stop. `pods_stopped` turns
    /// true when the node's own pods have terminated. From then on, the wait ends `limit` after the start.
    pub async fn outlast_volumes(&self, pods_stopped: watch::Receiver<bool>, limit: Duration) {
        let Some(spec) = self.spec().ok().filter(|spec| spec.phase == Phase::Running) else { return };
        let has_attachments = || self.attachments().map_or(true, |attachments| !attachments.is_empty());
        if !spec.has_daemon_on(&self.node) && !has_attachments() {
            return;
        }

        let started = Instant::now();
        let mut responded_at = started;
        let mut needed_at = started;
        let mut is_announced = false;
        loop {
            let has_stopped = *pods_stopped.borrow();
            let is_busy = !has_stopped && has_attachments();
            let deadline = if has_stopped { responded_at } else { Instant::now() } + SILENCE_MAX;
            let poll = async {
                let others = self.exchange_notices(is_busy).await?;
                if !has_stopped || !spec.has_daemon_on(&self.node) {
                    return Ok(is_busy);
                }
                self.must_stay(&spec, &others, started.elapsed()).await
            };

            match timeout_at(deadline, poll).await.context("Ceph did not respond").flatten() {
                Ok(must_stay) => {
                    responded_at = Instant::now();
                    if must_stay && has_stopped && !is_announced {
                        tracing::info!("keeping Ceph running until other machines have released their volumes");
                        is_announced = true;
                    }
                    if must_stay {
                        needed_at = responded_at;
                    } else if has_stopped && needed_at.elapsed() >= SETTLE_TIME {
                        return;
                    }
                }
                Err(error) if has_stopped && responded_at.elapsed() >= SILENCE_MAX => {
                    return tracing::warn!("shutting down without regard to other machines' volumes: {error:#}");
                }
                Err(error) => tracing::debug!("cannot exchange shutdown notices: {error:#}"),
            }

            if has_stopped && started.elapsed() >= limit {
                return tracing::warn!("stopping Ceph at the end of the grace period; volumes may still be in use");
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn must_stay(&self, spec: &Spec, others: &Notices, elapsed: Duration) -> Result<bool> {
        let is_needed = others.iter().any(|(node, notice)| notice.is_busy || spec.has_daemon_on(node))
            || self.observe().await?.reason_to_stay(spec, &self.node).is_some();
        let verdict = shutdown::verdict(others, is_needed, elapsed);
        tracing::debug!(?verdict, ?others, is_needed, "deciding whether Ceph may stop");

        match verdict {
            Verdict::Stop => Ok(false),
            Verdict::Wait => Ok(true),
            Verdict::WaitIfAttached => self.is_any_volume_attached().await,
        }
    }

    /// Posts this node's notice, and returns those of the others.
    async fn exchange_notices(&self, is_busy: bool) -> Result<Notices> {
        loop {
            let mut record = Record::<Notices>::load(&self.bridge, RECORD.into()).await?;
            let now_seconds = UNIX_EPOCH.elapsed()?.as_secs();
            record.value.retain(|_, notice| notice.is_valid(now_seconds));

            let previous = record.value.insert(self.node.clone(), Notice { is_busy, written_seconds: now_seconds });
            let is_current = previous.is_some_and(|previous| {
                previous.is_busy == is_busy && previous.written_seconds.abs_diff(now_seconds) < RENEW_SECONDS
            });
            if is_current || record.try_store(&self.bridge).await? {
                record.value.remove(&self.node);
                return Ok(record.value);
            }
        }
    }

    async fn is_any_volume_attached(&self) -> Result<bool> {
        for image in self.images().await?.keys() {
            let clients: BTreeSet<String> = self.bridge.call("images.watchers", json!([image])).await?;
            if !clients.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
