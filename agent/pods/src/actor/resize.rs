//! In-place pod resize: allocates the requested resources if they are free, and applies them without a restart where
//! the resize policy allows.

use super::PodActor;
use crate::life::allocation::{Rank, Requests};
use crate::life::fit::Footprint;
use crate::life::observed::{Resize, Stage};
use crate::life::plan::grace_seconds;
use crate::life::resize::{POD, is_allocated, message, needs_restart, requested_resources, with_allocated};
use crate::spec::resources::{kernel_resources, pod_level, pod_resources, with_pod_limits};
use crate::spec::translate::container_id;
use k8s_openapi::api::core::v1::ResourceRequirements as Amounts;

/// Retry delay after a failed resize.
const RETRY_MS: u64 = 10_000;

impl PodActor {
    /// Registers the pod's allocation at startup: its spec, unless an earlier agent recorded a different one.
    pub(super) fn init_allocation(&mut self) {
        if self.observed.end.is_some() {
            return;
        }

        if self.observed.given.is_empty() {
            self.observed.given = requested_resources(self.pod());
        }
        if self.observed.in_force.is_empty() {
            // COMPAT(0.1): that release's records have no pod-level resources.
            self.observed.given.extend(
                pod_level(&self.current.pod).map(|pod_resources_spec| (POD.to_owned(), pod_resources_spec.clone())),
            );
            self.observed.in_force = self.observed.given.clone();
        }

        for (name, observed) in &mut self.observed.containers {
            // COMPAT(0.1): agents of format 1 neither recorded this nor supported resize.
            if observed.resources.is_none() {
                observed.resources = self.observed.given.get(name).cloned();
            }
        }

        let pod = with_allocated(self.pod(), &self.observed.given);
        self.allocation.set(Requests::of(&pod));
        self.occupant.set(Footprint::of(&pod));
        if let Some(Err(error)) =
            self.sandbox.as_ref().map(|sandbox| sandbox.set_cpu_shares(pod_resources(&pod).cpu_shares))
        {
            tracing::warn!("failed to add the pod's CPU weight to its QoS class: {error}");
        }
    }

    /// Advances a resize toward the pod's spec.
    pub(super) async fn resize(&mut self, now: u64) {
        if self.observed.end.is_some() || self.pod().metadata.deletion_timestamp.is_some() {
            self.allocation.cancel_change();
            self.observed.resize = Resize::default();
            return;
        }

        if is_allocated(self.pod(), &self.observed.given) {
            self.allocation.cancel_change();
            self.observed.resize.pending = None;
        } else {
            self.request_allocation().await;
        }

        if self.observed.resize.progress.is_some() && self.resize_retry_ms <= now {
            match self.enforce().await.and_then(|()| self.finish_resize()) {
                Ok(true) => {
                    self.observed.resize.progress = None;
                    let pod = with_allocated(self.pod(), &self.observed.given);
                    self.event(None, false, "ResizeCompleted", message(&pod, "Pod resize completed", "")).await;
                }
                Ok(false) => {}
                Err(cause) => {
                    self.resize_retry_ms = now + RETRY_MS;
                    if self.observed.resize.progress.as_ref() != Some(&cause) {
                        self.event(None, true, "ResizeError", message(self.pod(), "Pod resize error", &cause)).await;
                    }
                    self.observed.resize.progress = Some(cause);
                }
            }
        }
    }

    /// Requests the spec's resources from the node.
    async fn request_allocation(&mut self) {
        let requests = Requests::of(self.pod());
        let rejection = self.allocation.change(requests, Rank::of(self.pod()), self.ctx.config.capacity).err();

        match &rejection {
            None => {
                self.observed.given = requested_resources(self.pod());
                self.occupant.set(Footprint::of(self.pod()));
                self.observed.resize.progress = Some(String::new());
                self.resize_retry_ms = 0;
                self.event(None, false, "ResizeStarted", message(self.pod(), "Pod resize started", "")).await;
            }
            Some(cause) if rejection != self.observed.resize.pending => {
                let text = message(self.pod(), &format!("Pod resize {}", cause.reason), &cause.message);
                self.event(None, true, &format!("Resize{}", cause.reason), text).await;
            }
            Some(_) => {}
        }

        self.observed.resize.pending = rejection;
    }

    /// Applies the allocated resources to each container.
    async fn enforce(&mut self) -> Result<(), String> {
        self.raise_pod_limits()?;
        let spec = self.pod().spec.clone().unwrap_or_default();
        let pod_resources_spec = self.observed.given.get(POD).cloned();

        let mut result = Ok(());
        for container in spec.containers.iter().chain(spec.init_containers.iter().flatten()) {
            let container_resources = self.observed.given.get(&container.name).cloned().unwrap_or_default();
            let Some(observed) = self.observed.containers.get_mut(&container.name) else { continue };
            if !matches!(observed.stage, Stage::Running { killing: false, .. }) {
                continue;
            }

            let current = with_pod_limits(&observed.resources.clone().unwrap_or_default(), observed.inherited.as_ref());
            let allocated = with_pod_limits(&container_resources, pod_resources_spec.as_ref());
            if needs_restart(container, &current, &allocated) {
                observed.replaced = true;
                let cause = format!("Container {} resize requires restart", container.name);
                self.kill(
                    &container.name,
                    grace_seconds(self.pod()),
                    Some(super::decisions::RestartReason::Other(cause)),
                )
                .await;
                continue;
            }

            let id = container_id(&container.name, observed.attempt);
            let limit_result =
                if current == allocated { Ok(()) } else { self.limit(&container.name, &id, &current, &allocated) };
            if limit_result.is_ok() {
                let observed = self.seen(&container.name);
                observed.resources = Some(container_resources);
                observed.inherited = pod_resources_spec.clone();
            }
            result = result.and(limit_result);
        }
        result
    }

    /// Raises the pod's limits ahead of its containers': with cgroup v1, a child's CPU quota cannot exceed its
    /// parent's.
    fn raise_pod_limits(&self) -> Result<(), String> {
        let Some(sandbox) = &self.sandbox else { return Ok(()) };
        let [old, mut new] = [&self.observed.in_force, &self.observed.given]
            .map(|by_container| pod_resources(&with_allocated(self.pod(), by_container)));
        // Zero is no limit.
        new.cpu_quota_us =
            if old.cpu_quota_us.min(new.cpu_quota_us) == 0 { 0 } else { old.cpu_quota_us.max(new.cpu_quota_us) };
        new.memory_bytes =
            if old.memory_bytes.min(new.memory_bytes) == 0 { 0 } else { old.memory_bytes.max(new.memory_bytes) };
        sandbox.resize(&new).map_err(|error| error.to_string())
    }

    /// Updates a running container's limits.
    fn limit(&self, name: &str, id: &str, current: &Amounts, allocated: &Amounts) -> Result<(), String> {
        let Some(sandbox) = &self.sandbox else { return Err("the pod has no sandbox".into()) };
        let previous = kernel_resources(current);
        let mut limits = kernel_resources(allocated);
        limits.memory_high_bytes = self.ctx.config.bounds.memory_high_bytes(allocated, self.ctx.config.capacity);
        let used = sandbox.container_stats(id).memory_bytes;
        check_decrease(&format!("container {name:?}"), previous.memory_bytes, limits.memory_bytes, used)?;
        sandbox.resize_container(id, &limits).map_err(|error| error.to_string())
    }

    /// Sets the pod's final limits once all running containers are resized. Returns true when the resize is complete.
    fn finish_resize(&mut self) -> Result<bool, String> {
        let allocated = &self.observed.given;
        let is_done = self.observed.containers.iter().all(|(name, observed)| match &observed.stage {
            _ if !allocated.contains_key(name) => true,
            Stage::Starting => false,
            Stage::Running { killing, .. } => {
                !killing
                    && (observed.resources.as_ref(), observed.inherited.as_ref())
                        == (allocated.get(name), allocated.get(POD))
            }
            _ => !observed.replaced,
        });
        if !is_done {
            return Ok(false);
        }

        if let Some(sandbox) = &self.sandbox {
            let [old, new] = [&self.observed.in_force, allocated]
                .map(|by_container| pod_resources(&with_allocated(self.pod(), by_container)));
            check_decrease("pod", old.memory_bytes, new.memory_bytes, sandbox.stats().memory_bytes)?;
            sandbox.resize(&new).map_err(|error| error.to_string())?;
        }

        self.observed.in_force = allocated.clone();
        Ok(true)
    }
}

/// The kernel would kill to reach a memory limit below the usage. Zero is no limit.
fn check_decrease(subject: &str, previous: u64, limit: u64, used: u64) -> Result<(), String> {
    if limit > 0 && (previous == 0 || limit < previous) && used >= limit {
        return Err(format!(
            "cannot decrease memory limits: attempting to set {subject} memory limit ({limit}) below current usage ({used})"
        ));
    }
    Ok(())
}
