//! The eviction loop: polls signals, reports pressure conditions and reclaims resources one step at a time.

use super::build_cache::{self, Amount};
use super::gc::{self, GcOutcome};
use super::{ranking, unowned, usage};
use crate::catch_panic::catch_panic;
use crate::context::{Context, now_ms};
use crate::data::{kept_layers, trash};
use crate::life::plan::EVICTED_GRACE_SECONDS;
use crate::objects::Key;
use crate::pressure::conditions::{Eviction, Pressure, Transitions};
use crate::pressure::config::used_percent;
use crate::pressure::signals::{Signal, SignalReadings};
use crate::pressure::soft::ShortageTimers;
use crate::pressure::thresholds::{Shortage, Thresholds};
use crate::report::Report;
use crate::streams::directory::PodDirectory;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_types::compose::KEEP_FILES;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Polling interval. Each poll reads a few small files.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for an evicted pod before evicting another, as in the kubelet.
const EVICTION_WAIT_MS: u64 = 30_000;
/// How long to wait for a pull that blocks image GC before evicting pods instead.
const PULL_WAIT_MS: u64 = 30_000;
/// Retry delay when nothing could be reclaimed.
const RETRY_DELAY_MS: u64 = 10_000;
/// Retry delay after image GC freed too little, as in the kubelet.
const GC_RETRY_MS: u64 = 300_000;
/// How often the build cache is pruned during a shortage.
const BUILD_PRUNE_RETRY_MS: u64 = 30_000;

/// An evicted pod that has not terminated yet.
struct PendingEviction {
    key: Key,
    uid: String,
    /// The deadline for waiting on it, without the grace period.
    until_ms: u64,
}

struct PressureMonitor {
    ctx: Arc<Context>,
    directory: PodDirectory,
    transitions: Transitions,
    timers: ShortageTimers,
    /// The hard thresholds, and the soft ones past their grace period.
    active_thresholds: Thresholds,
    /// The grace period for the next eviction.
    grace_seconds: u64,
    /// The pod being evicted.
    evicting: Option<PendingEviction>,
    /// The UIDs of the evicted pods that still have a sandbox. Evicting one again would free nothing.
    evicted: BTreeSet<String>,
    /// Since when a pull has blocked image GC.
    busy_since_ms: Option<u64>,
    retry_at_ms: u64,
    next_image_gc_ms: u64,
    next_build_prune_ms: u64,
}

/// Runs until the agent stops.
pub async fn run(ctx: Arc<Context>, directory: PodDirectory) -> TaskResult {
    let mut monitor = PressureMonitor {
        ctx,
        directory,
        transitions: Transitions::default(),
        timers: ShortageTimers::default(),
        active_thresholds: Thresholds::none(),
        grace_seconds: EVICTED_GRACE_SECONDS,
        evicting: None,
        evicted: BTreeSet::new(),
        busy_since_ms: None,
        retry_at_ms: 0,
        next_image_gc_ms: 0,
        next_build_prune_ms: 0,
    };
    loop {
        skiff_daemon::polling::next_round(POLL_INTERVAL).await;
        // The monitor keeps its state after a panic, or it would evict a second pod while the first terminates.
        tasks::report(catch_panic("pressure", "", monitor.poll()).await);
    }
}

impl PressureMonitor {
    async fn poll(&mut self) {
        let observe = self.observer();
        let now = now_ms();
        let mut readings = observe();
        if self.release_build_cache(&readings, now).await {
            readings = observe();
        }
        if self.release_kept_logs(&readings).await {
            readings = observe();
        }

        let pressure = self.update_thresholds(&readings, now);
        let mut shortages = self.active_thresholds.shortages(&readings);
        self.report_conditions(pressure).await;

        // Until the desired state is synced, unused images cannot be identified as an alternative to eviction.
        let is_synced = self.ctx.now().synced;
        shortages.retain(|shortage| is_synced || !shortage.signal.resource().is_disk());
        // Image GC can take minutes, which is too long under memory pressure.
        if is_synced && shortages.iter().all(|shortage| shortage.signal != Signal::Memory) {
            self.collect_images(&readings, now).await;
        }

        if self.retry_at_ms > now || self.is_evicting(now) {
            return;
        }
        for shortage in &shortages {
            if self.reclaim(shortage, readings.has_separate_image_fs, now).await {
                return;
            }
        }
        if !shortages.is_empty() {
            self.retry_at_ms = now + RETRY_DELAY_MS;
        }
    }

    /// Deletes the build cache before a shortage of its disk becomes a condition. Returns whether it has tried.
    async fn release_build_cache(&mut self, readings: &SignalReadings, now: u64) -> bool {
        let config = &self.ctx.config;
        if self.next_build_prune_ms > now || !gc::lacks_node_disk(&config.pressure, readings) {
            return false;
        }

        self.next_build_prune_ms = now + BUILD_PRUNE_RETRY_MS;
        build_cache::prune(config, &config.root_dir, Amount::All).await;
        if let Err(error) = super::namespace_caches::clear(&self.ctx.build_caches).await {
            tracing::warn!("low disk space: cannot remove the namespaces' build caches: {error}");
        }
        true
    }

    /// Deletes kept logs before a shortage of their disk becomes a condition. Returns whether there were any.
    async fn release_kept_logs(&self, readings: &SignalReadings) -> bool {
        if !gc::lacks_node_disk(&self.ctx.config.pressure, readings) {
            return false;
        }

        let ctx = self.ctx.clone();
        let observe = self.observer();
        let release = move || ctx.config.kept_logs.release(|| !gc::lacks_node_disk(&ctx.config.pressure, &observe()));
        let released = tokio::task::spawn_blocking(release).await.map_err(std::io::Error::other).flatten();
        released
            .inspect_err(|error| tracing::warn!("low disk space: cannot delete kept logs: {error}"))
            .unwrap_or(false)
    }

    /// Updates the active thresholds, and returns the node's conditions.
    fn update_thresholds(&mut self, readings: &SignalReadings, now: u64) -> Pressure {
        let config = &self.ctx.config.pressure;
        let hard = &config.eviction_hard;
        let soft = &config.eviction_soft;
        let hard_shortages = hard.shortages(readings);
        let soft_shortages = soft.thresholds.shortages(readings);
        let overdue_signals = self.timers.update(&soft_shortages, &soft.periods, now);
        self.active_thresholds = hard.and(&soft.thresholds, |signal| overdue_signals.contains(&signal));
        self.grace_seconds =
            EVICTED_GRACE_SECONDS.max(if hard_shortages.is_empty() { soft.pod_grace_seconds } else { 0 });

        // Shorten an eviction's grace period if the pressure has become urgent.
        self.ctx.strain.send_if_modified(|state| {
            let Some(eviction) = state.evicted.as_mut().filter(|eviction| eviction.grace_seconds > self.grace_seconds)
            else {
                return false;
            };
            eviction.grace_seconds = self.grace_seconds;
            true
        });

        self.transitions.update(
            &[hard_shortages, soft_shortages].concat(),
            now,
            config.transition_period.as_millis() as u64,
        )
    }

    fn observer(&self) -> impl Fn() -> SignalReadings + Send + 'static {
        let node: PathBuf = self.ctx.config.root_dir.clone();
        let images = self.ctx.deps.runtime.images().layers_dir();
        move || SignalReadings::read(&node, &images)
    }

    /// Reports changes to the node's conditions.
    async fn report_conditions(&self, pressure: Pressure) {
        let before = self.ctx.strain.borrow().pressure;
        if before == pressure {
            return;
        }

        self.ctx.strain.send_modify(|state| state.pressure = pressure);
        let _ = self.ctx.reports.send(Report::Pressure(pressure)).await;

        for (old, new) in before.conditions().into_iter().zip(pressure.conditions()) {
            if old.holds != new.holds {
                let reason = new.reason.replacen("Kubelet", "Node", 1);
                let message = format!("Node {} status is now: {reason}", self.ctx.config.node_name);
                tracing::warn!("{message}");
                self.ctx.node_event(false, &reason, message).await;
            }
        }
    }

    /// Removes unused images before disk usage triggers eviction.
    async fn collect_images(&mut self, readings: &SignalReadings, now: u64) {
        let gc = self.ctx.config.pressure.image_gc;
        let Some(disk) = readings.amounts.get(&Signal::ImageFs).filter(|disk| gc.is_due(**disk)) else { return };
        if self.next_image_gc_ms > now {
            return;
        }

        let is_enough =
            move |latest: &SignalReadings| latest.amounts.get(&Signal::ImageFs).is_none_or(|disk| gc.is_done(*disk));
        if self.remove_images(is_enough).await != GcOutcome::NothingLeft {
            return;
        }

        build_cache::prune(&self.ctx.config, &self.ctx.deps.runtime.images().layers_dir(), Amount::Excess).await;
        if !is_enough(&self.observer()()) {
            self.next_image_gc_ms = now + GC_RETRY_MS;
            let message = format!(
                "the image file system is {}% full and no unused image remains: check what else uses that disk",
                used_percent(*disk)
            );
            tracing::warn!("{message}");
            self.ctx.node_event(true, "FreeDiskSpaceFailed", message).await;
        }
    }

    async fn remove_images(&self, is_enough: impl Fn(&SignalReadings) -> bool + Send + 'static) -> GcOutcome {
        self.ctx.deps.runtime.trash().emptied().await;
        let images = self.ctx.deps.runtime.images().clone();
        let ctx = self.ctx.clone();
        let observe = self.observer();
        let work = move || gc::remove_images(&images, &|| ctx.now(), &|| is_enough(&observe()));
        tokio::task::spawn_blocking(work).await.unwrap_or(GcOutcome::NothingLeft)
    }

    /// Whether the last evicted pod is still terminating and may yet free resources.
    fn is_evicting(&mut self, now: u64) -> bool {
        self.evicting = self.evicting.take().filter(|PendingEviction { key: (namespace, name), uid, until_ms }| {
            let pod = self.directory.get(namespace, name).filter(|pod| pod.uid == *uid && !pod.is_torn_down);
            pod.is_some() && now < until_ms.saturating_add(self.grace_seconds.saturating_mul(1000))
        });

        self.evicting.is_some()
    }

    /// Reclaims a resource. Returns false if nothing can be done.
    async fn reclaim(&mut self, shortage: &Shortage, has_separate_image_fs: bool, now: u64) -> bool {
        let signal = shortage.signal;
        let is_image_fs = matches!(signal, Signal::ImageFs | Signal::ImageFsInodes);
        if signal.resource().is_disk()
            && self.collect_garbage(shortage, is_image_fs || !has_separate_image_fs, now).await
        {
            return true;
        }

        let shortages = self.active_thresholds.shortages(&self.observer()());
        let Some(shortage) = shortages.into_iter().find(|shortage| shortage.signal == signal) else { return true };
        // Eviction frees nothing on a file system that pods do not write to.
        !(has_separate_image_fs && is_image_fs) && self.evict(&shortage, now).await
    }

    /// Removes unused logs and images. Returns true if the caller should wait for a pull to finish.
    async fn collect_garbage(&mut self, shortage: &Shortage, with_images: bool, now: u64) -> bool {
        // The files of a pod that was just evicted may still take up space.
        self.ctx.deps.runtime.trash().emptied().await;

        let ctx = self.ctx.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || trash::release(&ctx.config, i64::MIN)).await {
            tracing::warn!("cannot empty the trash of volumes before evicting pods: {error}");
        }

        let signal = shortage.signal;
        let ctx = self.ctx.clone();
        let directory = self.directory.clone();
        let _ = tokio::task::spawn_blocking(move || gc::remove_logs(&ctx.config, &directory)).await;

        let active_thresholds = self.active_thresholds.clone();
        let is_enough = move |latest: &SignalReadings| {
            active_thresholds.shortages(latest).iter().all(|shortage| shortage.signal != signal)
        };
        if !with_images || self.remove_images(is_enough).await != GcOutcome::Busy {
            self.busy_since_ms = None;
            return false;
        }

        let busy_since_ms = *self.busy_since_ms.get_or_insert(now);
        // Wait for the pull as long as at least half the threshold is free.
        shortage.available > shortage.threshold / 2 || now < busy_since_ms + PULL_WAIT_MS
    }

    /// Evicts the top-ranked pod. Returns false if there is no candidate.
    async fn evict(&mut self, shortage: &Shortage, now: u64) -> bool {
        let resource = shortage.signal.resource();
        let ctx = self.ctx.clone();
        let directory = self.directory.clone();
        let measure = move || usage::candidates(&ctx.config, &directory, resource);
        let mut candidates = tokio::task::spawn_blocking(measure).await.unwrap_or_default();
        if resource.is_disk() {
            self.evicted.retain(|uid| candidates.iter().any(|pod| pod.uid == *uid));
            candidates.retain(|pod| !self.evicted.contains(&pod.uid));
            candidates.extend(self.measure_kept_layers(*shortage).await);
        }

        let Some(pod) = ranking::select_victim(candidates, shortage) else { return false };
        if !pod.kept_layers.is_empty() {
            return self.evict_kept_layers(pod).await;
        }

        self.evicted.extend(resource.is_disk().then(|| pod.uid.clone()));
        let message = ranking::message(&pod, shortage);
        tracing::debug!(pod = %format_args!("{}/{}", pod.key.0, pod.key.1), "selected for eviction: {message}");
        self.ctx.node_event(true, "EvictionThresholdMet", format!("Attempting to reclaim {}", resource.name())).await;
        crate::metrics::EVICTIONS.add(&[("eviction_signal", shortage.signal.name())], 1);

        self.evicting = Some(PendingEviction { key: pod.key, uid: pod.uid.clone(), until_ms: now + EVICTION_WAIT_MS });
        let eviction = Eviction { uid: pod.uid, message, grace_seconds: self.grace_seconds };
        self.ctx.strain.send_modify(|state| state.evicted = Some(eviction));
        true
    }

    async fn measure_kept_layers(&self, shortage: Shortage) -> Vec<ranking::Candidate> {
        let ctx = self.ctx.clone();
        let measure = move || {
            let needed = gc::needed(ctx.deps.runtime.images(), &ctx.now()).iter().map(ToString::to_string).collect();
            unowned::candidates(&ctx, &shortage, &needed)
        };

        let measured = tokio::task::spawn_blocking(measure).await.map_err(std::io::Error::other).flatten();
        measured
            .inspect_err(|error| tracing::warn!("cannot measure stopped containers' files: {error}"))
            .unwrap_or_default()
    }

    /// Returns false if that fails.
    async fn evict_kept_layers(&self, victim: ranking::Candidate) -> bool {
        let ctx = self.ctx.clone();
        let message = format!(
            "Low disk space: deleted the files that {KEEP_FILES} kept for {} of the stopped pods of the namespace {}. \
             Put data that must last into a volume",
            victim.kept_layers.len(),
            victim.key.0
        );

        let evict = move || victim.kept_layers.iter().try_for_each(|dir| kept_layers::evict(&ctx, dir));
        if let Err(error) = tokio::task::spawn_blocking(evict).await.map_err(std::io::Error::other).flatten() {
            tracing::warn!("low disk space: cannot delete stopped containers' files: {error}");
            return false;
        }

        tracing::warn!("{message}");
        self.ctx.node_event(true, "KeptFilesEvicted", message).await;
        true
    }
}
