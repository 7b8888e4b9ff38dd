//! The eviction loop: polls signals, reports pressure conditions and reclaims resources one step at a time.

use super::build_cache::{self, Amount};
use super::gc::{self, GcOutcome};
use super::victims::Victims;
use crate::catch_panic::catch_panic;
use crate::context::{Context, now_ms};
use crate::data::trash;
use crate::life::plan::EVICTED_GRACE_SECONDS;
use crate::pressure::conditions::{Pressure, Transitions};
use crate::pressure::config::used_percent;
use crate::pressure::shortage_log::Stop;
use crate::pressure::signals::{Signal, SignalReadings};
use crate::pressure::soft::ShortageTimers;
use crate::pressure::thresholds::{Shortage, Thresholds};
use crate::report::Report;
use crate::streams::directory::PodDirectory;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_health::shortage::Lack;
use skiff_runtime::cgroup::Cgroup;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Polling interval. Each poll reads a few small files.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a shortage stays in the list of problems after its end, so that a recurring one is a single problem.
const REPORTED_FOR: Duration = Duration::from_secs(300);
/// How long to wait for a pull that blocks image GC before evicting pods instead.
const PULL_WAIT_MS: u64 = 30_000;
/// Retry delay when nothing could be reclaimed.
const RETRY_DELAY_MS: u64 = 10_000;
/// Retry delay after image GC freed too little, as in the kubelet.
const GC_RETRY_MS: u64 = 300_000;
/// How often the build cache is pruned during a shortage.
const BUILD_PRUNE_RETRY_MS: u64 = 30_000;

struct PressureMonitor {
    ctx: Arc<Context>,
    directory: PodDirectory,
    transitions: Transitions,
    timers: ShortageTimers,
    /// The hard thresholds, and the soft ones past their grace period.
    active_thresholds: Thresholds,
    /// The grace period for the next eviction.
    grace_seconds: u64,
    victims: Victims,
    /// Since when a pull has blocked image GC.
    busy_since_ms: Option<u64>,
    /// When to try again after nothing could be reclaimed, and how much each signal had available then.
    retry: (u64, Vec<Shortage>),
    next_image_gc_ms: u64,
    next_build_prune_ms: u64,
}

/// Runs until the agent stops.
pub async fn run(ctx: Arc<Context>, directory: PodDirectory) -> TaskResult {
    if let Err(error) = skiff_daemon::memory::keep_code_resident() {
        tracing::debug!("a shortage of memory may slow down this process: {error}");
    }

    // An earlier agent may have set a ceiling under other flags.
    if let Some(Err(error)) = ctx.deps.runtime.pods_cgroup().map(Cgroup::lift_memory_limit) {
        tracing::warn!("the memory limit of all pods together may be outdated: {error}");
    }

    let mut monitor = PressureMonitor {
        victims: Victims::new(ctx.clone(), directory.clone()),
        ctx,
        directory,
        transitions: Transitions::default(),
        timers: ShortageTimers::default(),
        active_thresholds: Thresholds::none(),
        grace_seconds: EVICTED_GRACE_SECONDS,
        busy_since_ms: None,
        retry: (0, Vec::new()),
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

        let kernel_shortage = self.watch_memory(&readings).await;
        let pressure = self.update_thresholds(&readings, kernel_shortage, now);
        let mut shortages = self.active_thresholds.shortages(&readings);
        self.report_conditions(pressure).await;

        // Until the desired state is synced, unused images cannot be identified as an alternative to eviction.
        let is_synced = self.ctx.now().synced;
        shortages.retain(|shortage| is_synced || !shortage.signal.resource().is_disk());
        // Image GC can take minutes, which is too long under memory pressure.
        if is_synced && shortages.iter().all(|shortage| shortage.signal != Signal::Memory) {
            self.collect_images(&readings, now).await;
        }

        if !pressure.disk {
            self.victims.end_disk_shortage();
        }
        if self.victims.is_waiting(self.grace_seconds) {
            return;
        }

        let is_retry_due = self.is_retry_due(&shortages, now);
        for shortage in shortages.iter().filter(|shortage| is_retry_due || shortage.signal == Signal::Memory) {
            if self.reclaim(shortage, &readings, now).await {
                return;
            }
        }
        if is_retry_due && !shortages.is_empty() {
            self.retry = (now + RETRY_DELAY_MS, shortages);
        }
    }

    /// Measuring the pods' files is expensive, so it waits unless a shortage is getting worse.
    fn is_retry_due(&self, shortages: &[Shortage], now: u64) -> bool {
        let (due_ms, earlier) = &self.retry;
        let has_worsened = |shortage: &Shortage| {
            let earlier = earlier.iter().find(|earlier| earlier.signal == shortage.signal);
            earlier.is_none_or(|earlier| earlier.available.saturating_sub(shortage.available) > shortage.threshold / 10)
        };
        *due_ms <= now || shortages.iter().any(has_worsened)
    }

    /// Deletes build caches before a shortage of their disk becomes a condition. Returns whether it has tried.
    async fn release_build_cache(&mut self, readings: &SignalReadings, now: u64) -> bool {
        let config = &self.ctx.config;
        let lacks_disk = gc::lacks_node_disk(&config.pressure, readings);
        let disk = readings.amounts.get(&Signal::NodeFs);
        if !lacks_disk && !disk.is_some_and(|disk| config.pressure.image_gc.leaves_no_room_for_deploys(*disk)) {
            return false;
        }

        if let Err(error) = super::namespace_caches::clear(&self.ctx.build_caches).await {
            tasks::report_item_error(&format_args!("removing the namespaces' build caches: {error}"));
        }
        if lacks_disk && self.next_build_prune_ms <= now {
            self.next_build_prune_ms = now + BUILD_PRUNE_RETRY_MS;
            build_cache::prune(config, &config.root_dir, Amount::All).await;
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

    /// Updates the active thresholds, and returns the node's conditions. Those also show a `past` shortage.
    fn update_thresholds(&mut self, readings: &SignalReadings, past: Option<Shortage>, now: u64) -> Pressure {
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
            &[hard_shortages, soft_shortages, Vec::from_iter(past)].concat(),
            now,
            config.transition_period().as_millis() as u64,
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

    /// Reclaims a resource. Returns false if nothing can be done.
    async fn reclaim(&mut self, shortage: &Shortage, readings: &SignalReadings, now: u64) -> bool {
        let signal = shortage.signal;
        let has_separate_image_fs = readings.has_separate_image_fs;
        let capacity = readings.amounts.get(&signal).map_or(0, |amount| amount.capacity);
        let is_image_fs = matches!(signal, Signal::ImageFs | Signal::ImageFsInodes);
        if signal.resource().is_disk()
            && self.collect_garbage(shortage, is_image_fs || !has_separate_image_fs, now).await
        {
            return true;
        }

        let shortages = self.active_thresholds.shortages(&self.observer()());
        let Some(shortage) = shortages.into_iter().find(|shortage| shortage.signal == signal) else { return true };
        // Eviction frees nothing on a file system that pods do not write to.
        !(has_separate_image_fs && is_image_fs) && self.relieve(&shortage, capacity).await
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

    /// Stops a pod, if that helps. Returns whether it has.
    async fn relieve(&mut self, shortage: &Shortage, capacity: u64) -> bool {
        let candidates = self.victims.measure(shortage).await;
        let stopped = self.victims.stop_one(&candidates, shortage, self.grace_seconds).await;
        let has_stopped = stopped.is_some();

        let lack = match shortage.signal {
            Signal::Memory => Lack::Memory,
            Signal::Pids => Lack::Pids,
            _ if has_stopped => Lack::DiskSpace,
            _ => return false,
        };
        self.ctx.shortages.note(lack, &candidates, &stopped.map_or(Stop::None, Stop::ByNode), capacity);
        has_stopped
    }

    /// Returns a shortage if the kernel has killed a process for one, which may be over already.
    async fn watch_memory(&mut self, readings: &SignalReadings) -> Option<Shortage> {
        let config = &self.ctx.config.pressure;
        let killed = self.ctx.shortages.take_kernel_kills();
        self.ctx.shortages.forget_older_than(config.own_transition_period.unwrap_or(REPORTED_FOR));

        let memory = *readings.amounts.get(&Signal::Memory)?;
        let threshold = config.highest_threshold([Signal::Memory], memory.capacity);
        if threshold == 0 {
            return None;
        }

        self.victims.memory.update(&self.ctx, &self.directory, memory, threshold).await;
        if killed.is_empty() {
            return None;
        }

        let shortage = Shortage { signal: Signal::Memory, threshold, available: memory.available };
        let candidates = self.victims.measure(&shortage).await;
        self.ctx.shortages.note(Lack::Memory, &candidates, &Stop::ByKernel(killed), memory.capacity);
        self.ctx.config.pressure.admits_under_pressure().then_some(shortage)
    }
}
