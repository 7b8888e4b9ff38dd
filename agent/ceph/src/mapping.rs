//! Starts and stops the Ceph client of one attachment: the kernel's, or else QEMU's in a pod of its own.

use crate::attachments::Attachment;
use crate::decide::attach;
use crate::node::NodeStorage;
use crate::paths::{self, RUN};
use crate::{host, manifests};
use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use skiff_json::json;
use skiff_runtime::durable;
use skiff_storage::replicated::MONITOR_PORT;
use skiff_storage::spec::Spec;
use skiff_storage::writer::Client;
use skiff_volumes::KUBELET_DIR;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const START_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl NodeStorage {
    /// Returns the device or file that has the image, and its client. Nothing has been written through it.
    pub(crate) async fn map(&self, id: &str, image: &str) -> Result<(String, Client)> {
        let spec = self.spec()?;
        let before: BTreeSet<String> = self.bridge.call("images.watchers", json!([image])).await?;

        let source = match self.map_in_kernel(&spec, id, image).await? {
            Some(device) => device,
            None => self.export(&spec, id, image).await?,
        };

        let after: BTreeSet<String> = self.bridge.call("images.watchers", json!([image])).await?;
        let address = attach::new_client(&before, &after)?;
        Ok((source, Client { address, machine: self.machine_id()? }))
    }

    async fn map_in_kernel(&self, spec: &Spec, id: &str, image: &str) -> Result<Option<String>> {
        // A node with a kubelet directory of its own may share the kernel, where a mapping would outlive the node.
        if self.kubelet.0 != Path::new(KUBELET_DIR) || !host::load_kernel_client().await {
            return Ok(None);
        }

        // The kernel takes 30 s to give up on a lost monitor, so it starts with the local one if that runs.
        let is_local = |id: &str| !self.is_monitor_out() && self.paths.is_running(id).unwrap_or(false);
        let local = spec.monitors.iter().find(|monitor| is_local(&monitor.daemon.id));
        let monitors = local.map_or(&spec.monitors[..], std::slice::from_ref);
        let monitors: Vec<_> =
            monitors.iter().map(|monitor| SocketAddr::new(monitor.address, MONITOR_PORT).to_string()).collect();

        let options =
            format!("name=node,secret={},ms_mode=secure,noshare,osdkeepalive=1,mount_timeout=15", spec.keys.node);
        let marker = format!("{RUN}/clients/{id}.device");
        self.bridge.call("devices.map_image", json!([monitors.join(","), options, image, marker])).await
    }

    async fn export(&self, spec: &Spec, id: &str, image: &str) -> Result<String> {
        ensure!(
            ["/dev/fuse", "/dev/loop-control"].iter().all(|device| Path::new(device).exists()),
            "the node's kernel needs the module rbd, or else fuse and loop"
        );

        let dir = manifests::export_dir(id);
        let file = format!("{dir}/disk");
        std::fs::create_dir_all(self.kubelet.to_host_path(&dir)).with_context(|| format!("creating {dir}"))?;
        std::fs::File::create(self.kubelet.to_host_path(&file)).with_context(|| format!("creating {file}"))?;
        paths::write_json(&self.paths.run.join("pods").join(id), &manifests::volume(&self.paths, spec, id, image).0)?;
        self.manifests_changed.notify_one();

        // QEMU locks its PID file once the export is ready.
        let started = Instant::now();
        while !self.is_mapped(id)? {
            ensure!(
                started.elapsed() < START_TIMEOUT,
                "the pod kube-system/ceph-volume-{id}-{} did not start",
                self.node
            );
            // Many clients start at once after a failover, and need the CPU.
            tokio::time::sleep(POLL_INTERVAL.max(started.elapsed() / 20)).await;
        }
        Ok(file)
    }

    pub(crate) fn is_mapped(&self, id: &str) -> Result<bool> {
        Ok(self.client_file(id, "device").exists() || paths::is_locked(&self.client_file(id, "pid"))?)
    }

    /// The next check of the attachment then restarts its pods. The kernel's client cannot be killed, and stays.
    pub(crate) fn kill_client(&self, attachment: &Attachment) -> Result<()> {
        // A process outside this PID namespace has the number 0.
        let holder = paths::lock_holder(&self.client_file(&attachment.id, "pid"))?;
        let Some(pid) = holder.filter(|pid| *pid > 0) else { return Ok(()) };

        tracing::warn!(image = attachment.image, pid, "killing a volume's client, which hangs although Ceph works");
        kill(Pid::from_raw(pid), Signal::SIGKILL).context("killing the hung client of a volume")
    }

    /// Returns once the client has exited.
    pub(crate) async fn unmap(&self, id: &str, image: &str) -> Result<()> {
        if let Some(number) = durable::read(&self.client_file(id, "device"))? {
            self.bridge.perform("devices.unmap_image", json!([image, number])).await?;
            return Ok(durable::remove(&self.client_file(id, "device"))?);
        }

        durable::remove(&self.paths.run.join("pods").join(id))?;
        self.manifests_changed.notify_one();
        let started = Instant::now();
        while self.is_mapped(id)? {
            ensure!(
                started.elapsed() < START_TIMEOUT,
                "the pod kube-system/ceph-volume-{id}-{} has not exited",
                self.node
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }

        let dir = manifests::export_dir(id);
        self.bridge.perform("devices.unmount", json!([format!("{dir}/disk")])).await?;
        durable::remove(&self.client_file(id, "pid"))?;
        durable::remove(&self.paths.run.join("started").join(id))?;
        paths::remove_all(&self.kubelet.to_host_path(&dir))
    }

    fn client_file(&self, id: &str, extension: &str) -> PathBuf {
        self.paths.run.join("clients").join(id).with_extension(extension)
    }
}
