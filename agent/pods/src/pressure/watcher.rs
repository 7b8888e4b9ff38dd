//! Looks at the machine, says when it is short of something, and does one thing after the other against it.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::caught::caught;
use crate::context::{Context, now_ms};
use crate::desired::Report;
use crate::life::plan::EVICTED_GRACE_SECONDS;
use crate::objects::Key;
use crate::pressure::conditions::{Eviction, Pressure, Transitions};
use crate::pressure::config::used_percent;
use crate::pressure::signals::{Observed, Signal};
use crate::pressure::soft::Lasting;
use crate::pressure::thresholds::{Shortage, Thresholds};
use crate::pressure::unused::{self, Outcome};
use crate::pressure::{ranking, usage};
use crate::streams::visible::Directory;

/// Between two looks, which cost some readings of small files.
const LOOK: Duration = Duration::from_secs(1);
/// How long an evicted pod may take to be gone before another one is (the kubelet's).
const LEAVES_WITHIN_MS: u64 = 30_000;
/// How long is waited for an image that comes, before pods go though images could.
const FETCHED_WITHIN_MS: u64 = 30_000;
/// Until it is tried again where nothing could be done.
const REST_MS: u64 = 10_000;
/// Until unused images are looked for again where they were not enough (the kubelet's).
const COLLECT_AGAIN_MS: u64 = 300_000;

struct Watcher {
    ctx: Arc<Context>,
    directory: Directory,
    transitions: Transitions,
    lasting: Lasting,
    /// The hard ones, and the soft ones whose time has come.
    in_force: Thresholds,
    /// What a pod gets that has to go now.
    grace_seconds: u64,
    /// Who was told to go, and until when it is waited for.
    leaving: Option<(Key, String, u64)>,
    /// Since when an image that comes keeps others from going.
    busy_since_ms: Option<u64>,
    rest_until_ms: u64,
    collect_from_ms: u64,
}

/// Watches for as long as the agent runs.
pub async fn run(ctx: Arc<Context>, directory: Directory) {
    let mut watcher = Watcher {
        ctx,
        directory,
        transitions: Transitions::default(),
        lasting: Lasting::default(),
        in_force: Thresholds::none(),
        grace_seconds: EVICTED_GRACE_SECONDS,
        leaving: None,
        busy_since_ms: None,
        rest_until_ms: 0,
        collect_from_ms: 0,
    };
    loop {
        tokio::time::sleep(LOOK).await;
        // What a bug ended has been logged; the next look begins anew.
        let _ = caught("pressure", "", watcher.look()).await;
    }
}

impl Watcher {
    async fn look(&mut self) {
        let (observe, now) = (self.observer(), now_ms());
        let observed = observe();
        let pressure = self.follow(&observed, now);
        let mut short = self.in_force.shortages(&observed);
        self.tell(pressure).await;
        // Before the servers have said what is wanted here, nobody knows what could go from the disk in place of pods.
        let is_known = self.ctx.now().synced;
        short.retain(|shortage| is_known || !shortage.signal.resource().is_disk());
        // That may take minutes, which there are not where memory is short.
        if is_known && short.iter().all(|shortage| shortage.signal != Signal::Memory) {
            self.collect_images(&observed, now).await;
        }
        if self.rest_until_ms > now || self.is_leaving(now) {
            return;
        }
        for shortage in &short {
            if self.relieve(shortage, observed.is_image_fs_apart, now).await {
                return;
            }
        }
        if !short.is_empty() {
            self.rest_until_ms = now + REST_MS;
        }
    }

    /// Notes which thresholds count now, and gives the node's conditions.
    fn follow(&mut self, observed: &Observed, now: u64) -> Pressure {
        let config = &self.ctx.config.pressure;
        let (hard, soft) = (&config.eviction_hard, &config.eviction_soft);
        let (urgent, mild) = (hard.shortages(observed), soft.thresholds.shortages(observed));
        let due = self.lasting.follow(&mild, &soft.periods, now);
        self.in_force = hard.and(&soft.thresholds, |signal| due.contains(&signal));
        self.grace_seconds = EVICTED_GRACE_SECONDS.max(if urgent.is_empty() { soft.pod_grace_seconds } else { 0 });
        // Who was given time has none any more when things get worse.
        self.ctx.strain.send_if_modified(|strain| {
            let Some(slow) = strain.evicted.as_mut().filter(|one| one.grace_seconds > self.grace_seconds) else {
                return false;
            };
            slow.grace_seconds = self.grace_seconds;
            true
        });
        self.transitions.follow(&[urgent, mild].concat(), now, config.transition_period.as_millis() as u64)
    }

    fn observer(&self) -> impl Fn() -> Observed + Send + 'static {
        let node: PathBuf = self.ctx.config.root_dir.clone();
        let images = self.ctx.deps.runtime.images().layers_dir();
        move || Observed::read(&node, &images)
    }

    /// Says what has changed of the node's conditions.
    async fn tell(&self, pressure: Pressure) {
        let before = self.ctx.strain.borrow().pressure;
        if before == pressure {
            return;
        }
        self.ctx.strain.send_modify(|strain| strain.pressure = pressure);
        let _ = self.ctx.reports.send(Report::Pressure(pressure)).await;
        for (was, is) in before.conditions().into_iter().zip(pressure.conditions()) {
            if was.holds != is.holds {
                let reason = is.reason.replacen("Kubelet", "Node", 1);
                let message = format!("Node {} status is now: {reason}", self.ctx.config.node_name);
                tracing::warn!("{message}");
                self.ctx.node_event(false, &reason, message).await;
            }
        }
    }

    /// Removes unused images before the disk is so full that pods would have to go.
    async fn collect_images(&mut self, observed: &Observed, now: u64) {
        let gc = self.ctx.config.pressure.image_gc;
        let Some(disk) = observed.amounts.get(&Signal::ImageFs).filter(|disk| gc.is_due(**disk)) else { return };
        if self.collect_from_ms > now {
            return;
        }
        let is_enough = move |now: &Observed| now.amounts.get(&Signal::ImageFs).is_none_or(|disk| gc.is_done(*disk));
        if self.remove_images(is_enough).await == Outcome::NothingLeft {
            self.collect_from_ms = now + COLLECT_AGAIN_MS;
            let message = format!(
                "{}% of the file system that holds images are in use, and no image is left that nobody uses: look for what else takes room there",
                used_percent(*disk)
            );
            tracing::warn!("{message}");
            self.ctx.node_event(true, "FreeDiskSpaceFailed", message).await;
        }
    }

    async fn remove_images(&self, is_enough: impl Fn(&Observed) -> bool + Send + 'static) -> Outcome {
        let (images, ctx, observe) = (self.ctx.deps.runtime.images().clone(), self.ctx.clone(), self.observer());
        let work = move || unused::remove_images(&images, &|| ctx.now(), &|| is_enough(&observe()));
        tokio::task::spawn_blocking(work).await.unwrap_or(Outcome::NothingLeft)
    }

    /// Whether the pod that was evicted last is still on its way out: what it gives back will count.
    fn is_leaving(&mut self, now: u64) -> bool {
        let still = self.leaving.take().filter(|((namespace, name), uid, until_ms)| {
            let pod = self.directory.get(namespace, name).filter(|pod| pod.uid == *uid && !pod.is_torn_down);
            pod.is_some() && now < until_ms.saturating_add(self.grace_seconds.saturating_mul(1000))
        });
        self.leaving = still;
        self.leaving.is_some()
    }

    /// Does something for a resource that is short; false where nothing can be done.
    async fn relieve(&mut self, shortage: &Shortage, is_image_fs_apart: bool, now: u64) -> bool {
        let signal = shortage.signal;
        let is_of_images = matches!(signal, Signal::ImageFs | Signal::ImageFsInodes);
        if signal.resource().is_disk() && self.throw_away(shortage, is_of_images || !is_image_fs_apart, now).await {
            return true;
        }
        let short = self.in_force.shortages(&self.observer()());
        let Some(shortage) = short.into_iter().find(|shortage| shortage.signal == signal) else { return true };
        // To end pods would make no room where they write nothing.
        !(is_image_fs_apart && is_of_images) && self.evict(&shortage, now).await
    }

    /// Removes what nobody uses. True while it has to be waited until more can go.
    async fn throw_away(&mut self, shortage: &Shortage, with_images: bool, now: u64) -> bool {
        let signal = shortage.signal;
        let (ctx, directory) = (self.ctx.clone(), self.directory.clone());
        let _ = tokio::task::spawn_blocking(move || unused::remove_logs(&ctx.config, &directory)).await;
        let in_force = self.in_force.clone();
        let is_enough = move |now: &Observed| in_force.shortages(now).iter().all(|shortage| shortage.signal != signal);
        if !with_images || self.remove_images(is_enough).await != Outcome::Busy {
            self.busy_since_ms = None;
            return false;
        }
        let since = *self.busy_since_ms.get_or_insert(now);
        // As long as there is room for what comes, it may take its time.
        shortage.available > shortage.threshold / 2 || now < since + FETCHED_WITHIN_MS
    }

    /// Tells the pod to go whose turn it is; false where none may.
    async fn evict(&mut self, shortage: &Shortage, now: u64) -> bool {
        let resource = shortage.signal.resource();
        let (ctx, directory) = (self.ctx.clone(), self.directory.clone());
        let measure = move || usage::candidates(&ctx.config, &directory, resource);
        let candidates = tokio::task::spawn_blocking(measure).await.unwrap_or_default();
        let Some(pod) = ranking::first(candidates, shortage) else { return false };
        let message = ranking::message(&pod, shortage);
        tracing::warn!(namespace = pod.key.0, pod = pod.key.1, "evicted: {message}");
        self.ctx.node_event(true, "EvictionThresholdMet", format!("Attempting to reclaim {}", resource.name())).await;
        self.leaving = Some((pod.key, pod.uid.clone(), now + LEAVES_WITHIN_MS));
        let eviction = Eviction { uid: pod.uid, message, grace_seconds: self.grace_seconds };
        self.ctx.strain.send_modify(|strain| strain.evicted = Some(eviction));
        true
    }
}
