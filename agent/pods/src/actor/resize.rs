//! Resize in place: what a pod's object asks for now is given where it is free, and brought into force without a restart where the container lets it.

use k8s_openapi::api::core::v1::ResourceRequirements as Amounts;

use super::Actor;
use crate::life::allocation::Requests;
use crate::life::observed::{Resize, Stage, container_id};
use crate::life::plan::grace_seconds;
use crate::life::resize::{as_given, is_given, message, wanted, wants_restart};
use crate::spec::resources::{kernel_resources, pod_resources};

/// Until limits that could not be put in force are tried again.
const RETRY_MS: u64 = 10_000;

impl Actor {
    /// Notes what the pod has when this agent takes it up: what its object asks for, unless an earlier agent gave it something else.
    pub(super) fn take_stock(&mut self) {
        if self.observed.end.is_some() {
            return;
        }
        if self.observed.given.is_empty() {
            self.observed.given = wanted(self.pod());
        }
        for (name, seen) in &mut self.observed.containers {
            // An earlier agent that did not note it knew no resize.
            if seen.resources.is_none() {
                seen.resources = self.observed.given.get(name).cloned();
            }
        }
        let pod = as_given(self.pod(), &self.observed.given);
        self.share.set(Requests::of(&pod));
        if let Some(Err(error)) = self.made.as_ref().map(|made| made.weigh(pod_resources(&pod).cpu_shares)) {
            tracing::warn!("count a pod in its class of service: {error}");
        }
    }

    /// Brings what is in force nearer to what the object asks for.
    pub(super) async fn resize(&mut self, now: u64) {
        if self.observed.end.is_some() || self.pod().metadata.deletion_timestamp.is_some() {
            self.observed.resize = Resize::default();
            return;
        }
        if is_given(self.pod(), &self.observed.given) {
            self.observed.resize.pending = None;
        } else {
            self.ask().await;
        }
        if self.observed.resize.progress.is_some() && self.resize_retry_ms <= now {
            self.enforce(now).await;
            self.settle().await;
        }
    }

    /// Asks the node for what the object asks for.
    async fn ask(&mut self) {
        let requests = Requests::of(self.pod());
        let refusal = self.share.change(requests, self.ctx.config.capacity).err();
        match &refusal {
            None => {
                self.observed.given = wanted(self.pod());
                self.observed.resize.progress = Some(String::new());
                self.resize_retry_ms = 0;
                self.event(None, false, "ResizeStarted", message(self.pod(), "Pod resize started", "")).await;
            }
            Some(why) if refusal != self.observed.resize.pending => {
                let text = message(self.pod(), &format!("Pod resize {}", why.reason), &why.message);
                self.event(None, true, &format!("Resize{}", why.reason), text).await;
            }
            Some(_) => {}
        }
        self.observed.resize.pending = refusal;
    }

    /// Puts what was given in force, container by container.
    async fn enforce(&mut self, now: u64) {
        let spec = self.pod().spec.clone().unwrap_or_default();
        let mut failed = None;
        for container in spec.containers.iter().chain(spec.init_containers.iter().flatten()) {
            let given = self.observed.given.get(&container.name).cloned().unwrap_or_default();
            let Some(seen) = self.observed.containers.get_mut(&container.name) else { continue };
            let has = seen.resources.clone().unwrap_or_default();
            if has == given || !matches!(seen.stage, Stage::Running { killing: false, .. }) {
                continue;
            }
            if wants_restart(container, &has, &given) {
                seen.replaced = true;
                let why = format!("Container {} resize requires restart", container.name);
                self.kill(&container.name, grace_seconds(self.pod()), Some(why)).await;
                continue;
            }
            let id = container_id(&container.name, seen.attempt);
            match self.limit(&container.name, &id, &has, &given) {
                Ok(()) => self.seen(&container.name).resources = Some(given),
                Err(why) => failed = Some(why),
            }
        }
        if let Some(why) = failed {
            self.resize_retry_ms = now + RETRY_MS;
            if self.observed.resize.progress.as_ref() != Some(&why) {
                let text = message(self.pod(), "Pod resize error", &why);
                self.event(None, true, "ResizeError", text).await;
            }
            self.observed.resize.progress = Some(why);
        }
    }

    /// Gives a running container other limits, and its pod the weight that goes with them.
    fn limit(&self, name: &str, id: &str, has: &Amounts, given: &Amounts) -> Result<(), String> {
        let Some(made) = &self.made else { return Err("the pod has no sandbox".into()) };
        let (before, mut limits) = (kernel_resources(has), kernel_resources(given));
        limits.memory_high_bytes = self.ctx.config.bounds.memory_high_bytes(given, self.ctx.config.capacity);
        let decreases =
            limits.memory_bytes > 0 && (before.memory_bytes == 0 || limits.memory_bytes < before.memory_bytes);
        let used = if decreases { made.container_stats(id).memory_bytes } else { 0 };
        // The kernel would kill for it.
        if decreases && used >= limits.memory_bytes {
            return Err(format!(
                "cannot decrease memory limits: attempting to set container {name:?} memory limit ({}) below current usage ({used})",
                limits.memory_bytes
            ));
        }
        made.resize_container(id, &limits).map_err(|error| error.to_string())?;
        let pod = as_given(self.pod(), &self.observed.given);
        made.resize(&pod_resources(&pod)).map_err(|error| error.to_string())
    }

    /// Says that a resize is done, once everything that runs has what it was given.
    async fn settle(&mut self) {
        let done = self.observed.containers.iter().all(|(name, seen)| match &seen.stage {
            Stage::Starting => false,
            Stage::Running { killing, .. } => !killing && seen.resources.as_ref() == self.observed.given.get(name),
            _ => !seen.replaced,
        });
        if done && self.observed.resize.progress.take().is_some() {
            let pod = as_given(self.pod(), &self.observed.given);
            self.event(None, false, "ResizeCompleted", message(&pod, "Pod resize completed", "")).await;
        }
    }
}
