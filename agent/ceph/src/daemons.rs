//! Brings the node's files and static pods in line with the spec.
//!
//! A daemon's manifest is rewritten only for a new image or address, so an upgrade of Skiff restarts none. A daemon
//! that the spec does not mention keeps running.

use crate::decide::daemons::{DaemonData, INPUTS, Installed, Rewrite, daemon_data};
use crate::manifests::{self, CHECKED, Manifest};
use crate::node::NodeStorage;
use crate::{config, paths, prepare};
use anyhow::{Result, bail};
use skiff_daemon::tasks::{self, TaskResult};
use skiff_json::{Value, json};
use skiff_runtime::{durable, private};
use skiff_storage::spec::{Daemon, Phase, Spec, new_id};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

const BUSY_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

pub async fn run(storage: Arc<NodeStorage>) -> TaskResult {
    let mut specs = storage.spec.subscribe();

    loop {
        let spec = specs.wait_for(Option::is_some).await?.clone().unwrap_or_default();
        let is_disabling = spec.phase == Phase::Disabling;
        let outcome = if is_disabling { storage.remove_everything() } else { storage.reconcile(&spec).await };
        let outcome = outcome.map_err(|error| format!("{error:#}"));
        storage.manifests_changed.notify_one();
        *storage.outcome.lock() = Some((spec, outcome.clone()));

        let pause = match tasks::report(outcome) {
            Some(true) if is_disabling => Duration::MAX,
            Some(true) => IDLE_INTERVAL,
            Some(false) => BUSY_INTERVAL,
            None => RETRY_INTERVAL,
        };
        tokio::time::timeout(pause, specs.changed()).await.unwrap_or(Ok(()))?;
    }
}

impl NodeStorage {
    /// Returns whether nothing remains to be done.
    async fn reconcile(&self, spec: &Spec) -> Result<bool> {
        self.write_files(spec)?;
        let is_cleared = self.delete_daemons(|id| spec.removed.contains(id))?;
        if !self.has_checked_images(spec)? {
            return Ok(false);
        }

        paths::write_json(&self.manifest_path("client"), &manifests::client(&self.paths, spec).0)?;
        if !is_cleared || !self.bridge.is_running().await {
            return Ok(false);
        }

        // The loss of one daemon's data must not keep the other from starting.
        let monitors = self.start_monitors(spec).await;
        self.start_osds(spec).await.and(monitors)?;
        self.reconcile_manager(spec).await
    }

    fn write_files(&self, spec: &Spec) -> Result<()> {
        let data = &self.paths.data;
        let run = &self.paths.run;
        [run, &run.join("started"), &run.join("clients")].into_iter().try_for_each(|dir| private::dir(dir))?;

        paths::write_json(&self.paths.spec(), spec)?;
        if !data.join("machine-id").exists() {
            paths::write(&data.join("machine-id"), &new_id())?;
        }
        paths::write(&data.join("etc/ceph.conf"), &config::ceph_conf(spec))?;
        paths::write(&data.join("etc/keyring"), &config::keyring(spec))?;
        config::SCRIPTS.iter().try_for_each(|(name, text)| paths::write(&data.join("bin").join(name), text))
    }

    /// Returns false while an image that is to replace a running one has not passed its check.
    fn has_checked_images(&self, spec: &Spec) -> Result<bool> {
        let local_daemons = spec.daemons().filter(|daemon| daemon.node == self.node);
        let wanted =
            local_daemons.map(|daemon| (daemon.id.as_str(), &daemon.image)).chain([("client", &spec.client_image)]);
        let checked = self.paths.started(CHECKED, Duration::ZERO)?;

        for (id, image) in wanted {
            let current = self.installed(id)?;
            if current.is_some_and(|current| current.needs_check(image, spec, checked.as_deref())) {
                paths::write_json(&self.manifest_path(CHECKED), &manifests::image_check(&self.paths, image).0)?;
                return Ok(false);
            }
        }

        durable::remove(&self.manifest_path(CHECKED))?;
        Ok(true)
    }

    async fn start_monitors(&self, spec: &Spec) -> Result<()> {
        for monitor in spec.monitors.iter().filter(|monitor| monitor.daemon.node == self.node) {
            if self.must_prepare(&monitor.daemon)? {
                prepare::monitor(&self.paths, &self.bridge, spec, monitor).await?;
            }
            self.start(spec, &monitor.daemon, manifests::monitor(&self.paths, monitor)).await?;
        }
        Ok(())
    }

    async fn start_osds(&self, spec: &Spec) -> Result<()> {
        for osd in spec.staying().filter(|osd| osd.daemon.node == self.node) {
            if self.must_prepare(&osd.daemon)? {
                prepare::osd(&self.paths, &self.bridge, osd).await?;
            }

            let number = std::fs::read_to_string(self.paths.daemon(&osd.daemon.id).join("whoami"))?;
            self.start(spec, &osd.daemon, manifests::osd(&self.paths, &osd.daemon, number.trim(), self.address))
                .await?;
        }
        Ok(())
    }

    fn must_prepare(&self, daemon: &Daemon) -> Result<bool> {
        match daemon_data(prepare::is_prepared(&self.paths, &daemon.id), daemon.membership) {
            DaemonData::Present => Ok(false),
            DaemonData::Create => Ok(true),
            DaemonData::Lost => bail!(
                "Ceph's data in {dir} is missing; mount its disk, or if that is lost, run `skiff storage add {node} --replace {node}`",
                dir = self.paths.data.display(),
                node = self.node,
            ),
        }
    }

    async fn start(&self, spec: &Spec, daemon: &Daemon, Manifest(mut pod): Manifest) -> Result<()> {
        let inputs = format!("{} {} {}", daemon.image, self.address, self.paths.run.display());
        let rewrite = self.installed(&daemon.id)?.unwrap_or_default().rewrite(&daemon.image, &inputs, spec.phase);
        if rewrite == Rewrite::Unneeded {
            return Ok(());
        }

        if rewrite == Rewrite::IfDispensable
            && self.paths.is_running(&daemon.id)?
            && let Some(reason) = self.observe().await?.reason_to_stay(spec, &self.node)
        {
            bail!("the update waits: {reason}");
        }

        pod["metadata"]["annotations"] = json!({INPUTS: inputs});
        paths::write_json(&self.manifest_path(&daemon.id), &pod)?;
        self.manifests_changed.notify_one();
        Ok(())
    }

    /// Returns false while one of them is still running.
    fn delete_daemons(&self, is_removed: impl Fn(&str) -> bool) -> Result<bool> {
        for id in paths::names(&self.paths.data.join("pods"))?.iter().filter(|id| is_removed(id)) {
            durable::remove(&self.manifest_path(id))?;
        }

        let mut is_done = true;
        for id in paths::names(&self.paths.data.join("daemons"))?.iter().filter(|id| is_removed(id)) {
            is_done &= prepare::delete(&self.paths, id)?;
        }
        Ok(is_done)
    }

    fn remove_everything(&self) -> Result<bool> {
        if !self.delete_daemons(|_| true)? {
            return Ok(false);
        }

        paths::remove_all(&self.paths.run)?;
        let removed = paths::remove_all(&self.paths.data);
        // The directory itself may be a mount point.
        if paths::names(&self.paths.data)?.is_empty() { Ok(true) } else { removed.map(|()| true) }
    }

    fn installed(&self, id: &str) -> Result<Option<Installed>> {
        Ok(paths::read_json::<Value>(&self.manifest_path(id))?.as_ref().map(Installed::of))
    }

    pub(crate) fn manifest_path(&self, id: &str) -> PathBuf {
        self.paths.data.join("pods").join(id)
    }
}
