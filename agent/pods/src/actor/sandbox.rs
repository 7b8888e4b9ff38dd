//! Starts the steps that create a pod's sandbox, write its files and tear it down.

use super::{Event, PodActor};
use crate::catch_panic::catch_panic;
use crate::data::kept_layers;
use crate::life::addresses::PodIps;
use crate::life::lease;
use crate::life::observed::{Sandbox, Volumes};
use crate::life::plan::EVICTED;
use crate::logging::{spawn_blocking_step, spawn_step};
use crate::spec::critical::is_static;
use crate::spec::translate::identity;
use crate::steps::{preconditions, prepare};
use crate::storage::local_storage::StorageLimits;
use skiff_runtime::Pod as RuntimePod;
use skiff_volumes::log_if_slow;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

/// Delay before retrying a failed sandbox teardown.
const RETRY_MS: u64 = 2_000;

impl PodActor {
    pub(super) fn create_sandbox(&mut self) {
        self.observed.sandbox = Sandbox::Creating;
        // This creates the pod's directory. On a stalled disk the step waits for it, instead of blocking a thread.
        self.save(self.reported.clone());
        let written = self.record.written();

        let ctx = self.ctx.clone();
        let pod = self.allocated_pod();
        let paths = self.paths.clone();
        let sender = self.sender.clone();

        self.tokens = self.blocked.is_none().then(|| prepare::request_tokens(&ctx, &pod));
        let lease_holder = lease::request(&pod).map(|_| ctx.lease_holder(&pod));
        spawn_step(async move {
            log_if_slow("the pod's record", written).await;
            if let Some(lease_holder) = lease_holder
                && !log_if_slow("a fencing lease", lease_holder.may_mount()).await
            {
                let message = "The pod was moved or deleted while it waited for its fencing lease".to_owned();
                return drop(sender.send(Event::Sandbox(Err(("Fenced", message)))).await);
            }

            let state = ctx.now();
            if let Err(blocked) = preconditions::check(&ctx, &pod, &state).await {
                return drop(sender.send(Event::Blocked(blocked)).await);
            }

            let work = prepare::sandbox(&ctx, &pod, &paths, &state);
            let result = catch_panic("sandbox", &identity(&pod).uid, work).await;
            let result = match result {
                Ok(result) => result,
                Err(message) => {
                    prepare::clear(&ctx, &pod).await;
                    Err(("FailedCreatePodSandBox", message))
                }
            };
            if let Err(mpsc::error::SendError(Event::Sandbox(Ok((sandbox, _))))) =
                sender.send(Event::Sandbox(result)).await
            {
                drop(sandbox);
            }
        });
    }

    pub(super) fn set_sandbox(&mut self, sandbox: RuntimePod) {
        self.states = Some(sandbox.watch());

        let limits = StorageLimits::of(self.pod()).filter(|_| !is_static(self.pod()));
        self.storage = limits.map(|limits| {
            let sandbox = sandbox.clone();
            let paths = self.paths.clone();
            let sender = self.sender.clone();
            AbortOnDropHandle::new(spawn_step(async move {
                let message = limits.wait_until_exceeded(sandbox, paths).await;
                let _ = sender.send(Event::Evicted(message)).await;
            }))
        });
        self.sandbox = Some(sandbox);
        self.watch_data();
    }

    /// Reattaches the pod to the network after an agent restart.
    pub(super) fn reattach(&self) {
        let (Some(sandbox), Some(PodIps(recorded_ips))) = (self.sandbox.clone(), self.ip()) else { return };

        let ctx = self.ctx.clone();
        let pod = self.pod().clone();
        let sender = self.sender.clone();
        spawn_step(async move {
            match prepare::attach(&ctx, &pod, &sandbox).await {
                Ok(ips) if recorded_ips.iter().all(|ip| ips.contains(ip)) => {}
                Ok(_) => {
                    let _ = sender.send(Event::AddressLost(recorded_ips)).await;
                }
                Err(reason) => {
                    let message = format!("reattach the pod to the network: {reason}");
                    ctx.event(&pod, None, true, "NetworkNotReady", message).await;
                }
            }
        });
    }

    /// Writes the pod's files, initially or after an object change or for token renewal.
    pub(super) fn refresh(&mut self, is_first: bool) {
        // Clear the timer in case the write is skipped. The next successful write sets it again.
        self.renew_ms = u64::MAX;
        let Some(sandbox) = self.sandbox.clone() else { return };
        self.refresh_again = self.refreshing;
        if self.refreshing || (!is_first && self.observed.volumes != Volumes::Ready) {
            return;
        }

        self.refreshing = true;
        let tokens = self.tokens.take();
        let ctx = self.ctx.clone();
        let pod = self.pod().clone();
        let paths = self.paths.clone();
        let ip = self.ip();
        let sender = self.sender.clone();
        spawn_step(async move {
            let work = prepare::files(&ctx, &pod, &sandbox, ip.as_ref(), &paths, is_first, tokens);
            let result = catch_panic("files", &identity(&pod).uid, work).await.flatten();
            let _ = sender.send(Event::Files { first: is_first, result }).await;
        });
    }

    pub(super) fn tear_down(&mut self) {
        self.observed.sandbox = Sandbox::TearingDown;
        for tasks in self.live.values() {
            tasks.cancel.cancel();
        }
        self.live.clear();
        self.states = None;
        self.fencing = Default::default();
        self.storage = None;
        self.data_watch = None;

        // A terminal pod's volumes are no longer read and may have filled the disk.
        let unused_volumes_dir = self.observed.end.is_some().then(|| self.paths.volumes());
        let lacks_space = self.pressure_state.borrow().pressure.disk;
        let is_evicted_for_storage =
            lacks_space && self.observed.end.as_ref().is_some_and(|outcome| outcome.reason == EVICTED);
        self.ctx.doomed_layers.lock().extend(is_evicted_for_storage.then(|| identity(self.pod()).uid));

        let ctx = self.ctx.clone();
        let pod = self.pod().clone();
        let sandbox = self.sandbox.take();
        let sender = self.sender.clone();
        spawn_step(async move {
            let try_tear_down = async || {
                let work = prepare::tear_down(&ctx, &pod, sandbox.clone());
                catch_panic("tear down", &identity(&pod).uid, work).await.flatten()
            };
            while let Err(error) = try_tear_down().await {
                ctx.log_failure(&pod, None, "FailedKillPod", &format!("cannot tear the pod down: {error}"));
                tokio::time::sleep(Duration::from_millis(RETRY_MS)).await;
            }

            kept_layers::release(&ctx, &pod, is_evicted_for_storage);
            ctx.doomed_layers.lock().remove(&identity(&pod).uid);

            if let Some(dir) = unused_volumes_dir {
                let discarded =
                    spawn_blocking_step(move || dir.exists().then(|| ctx.deps.runtime.trash().discard(&dir))).await;
                let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
                match discarded {
                    Ok(Some(Err(error))) => tracing::warn!("cannot delete the pod's ephemeral volumes: {error}"),
                    Ok(Some(Ok(()))) if volumes.any(|volume| volume.empty_dir.is_some()) => {
                        tracing::info!("deleted the pod's emptyDir volumes: the pod has terminated")
                    }
                    _ => {}
                }
            }
            let _ = sender.send(Event::TornDown).await;
        });
    }
}
