//! Measures the pods during a shortage, and stops one at a time: it kills a container, evicts a pod, or deletes the
//! files that a stopped service has kept.

use super::memory::MemoryWatch;
use super::{gc, unowned, usage};
use crate::context::{Context, now_ms};
use crate::data::kept_layers;
use crate::eviction::shutdown::KILLED;
use crate::life::restart::restarts;
use crate::objects::Key;
use crate::pressure::conditions::{Eviction, MemoryKill};
use crate::pressure::ranking::{self, Candidate, Rule};
use crate::pressure::signals::{Resource, Signal, is_memory_stalling};
use crate::pressure::thresholds::Shortage;
use crate::streams::directory::PodDirectory;
use skiff_compose_proto::annotations::KEEP_FILES;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How long to wait for a stopped pod before stopping another, as in the kubelet.
const EXIT_WAIT_MS: u64 = 30_000;

/// A victim that has not exited yet.
struct Pending {
    key: Key,
    uid: String,
    /// Set if only this container was killed.
    container_id: Option<String>,
    /// The deadline for waiting on it, without the grace period.
    until_ms: u64,
}

pub struct Victims {
    ctx: Arc<Context>,
    directory: PodDirectory,
    pub memory: MemoryWatch,
    pending: Option<Pending>,
    /// The UIDs of the evicted pods that still have a sandbox. Evicting one again would free nothing.
    evicted: BTreeSet<String>,
    /// What each pod used when it was first measured during the current shortage of a disk.
    disk_baselines: BTreeMap<Signal, BTreeMap<String, u64>>,
}

impl Victims {
    pub fn new(ctx: Arc<Context>, directory: PodDirectory) -> Victims {
        let memory = MemoryWatch::new();
        Victims { ctx, directory, memory, pending: None, evicted: BTreeSet::new(), disk_baselines: BTreeMap::new() }
    }

    pub fn end_disk_shortage(&mut self) {
        self.disk_baselines.clear();
    }

    /// Whether the last victim may yet free resources. That includes the first call after its exit, because the
    /// caller's readings may be older.
    pub fn is_waiting(&mut self, grace_seconds: u64) -> bool {
        let Some(pending) = self.pending.take() else { return false };

        let pod = self.directory.get(&pending.key.0, &pending.key.1);
        let is_running = pod.filter(|pod| pod.uid == pending.uid).is_some_and(|pod| match &pending.container_id {
            Some(_) => pod.containers.iter().any(|(_, container)| container.running == pending.container_id),
            None => !pod.is_torn_down,
        });
        let is_overdue = now_ms() >= pending.until_ms.saturating_add(grace_seconds.saturating_mul(1000));

        self.pending = (is_running && !is_overdue).then_some(pending);
        true
    }

    /// The pods that could be stopped, with their usage and growth.
    pub async fn measure(&mut self, shortage: &Shortage) -> Vec<Candidate> {
        let resource = shortage.signal.resource();
        let ctx = self.ctx.clone();
        let directory = self.directory.clone();
        let measure = move || usage::candidates(&ctx.config, &directory, resource);
        let mut candidates = tokio::task::spawn_blocking(measure).await.unwrap_or_default();

        if resource == Resource::Memory {
            for pod in &mut candidates {
                pod.grown = self.memory.containers(&pod.uid).map(|container| container.grown).sum();
            }
        } else if resource.is_disk() {
            self.evicted.retain(|uid| candidates.iter().any(|pod| pod.uid == *uid));
            candidates.retain(|pod| !self.evicted.contains(&pod.uid));
            self.add_disk_growth(shortage.signal, &mut candidates);
            candidates.extend(self.measure_kept_layers(*shortage).await);
        }
        candidates
    }

    fn add_disk_growth(&mut self, signal: Signal, candidates: &mut [Candidate]) {
        let baselines = self.disk_baselines.entry(signal).or_default();
        baselines.retain(|uid, _| candidates.iter().any(|pod| pod.uid == *uid));

        for pod in candidates {
            pod.grown = pod.used.saturating_sub(*baselines.entry(pod.uid.clone()).or_insert(pod.used));
        }
    }

    /// Returns the pod that it has stopped, if any.
    pub async fn stop_one(&mut self, candidates: &[Candidate], shortage: &Shortage, grace_seconds: u64) -> Option<Key> {
        let resource = shortage.signal.resource();
        let rule = match resource {
            _ if self.ctx.config.pressure.has_own_thresholds => Rule::AtThreshold,
            Resource::Memory if is_memory_stalling() => Rule::WhileStalling,
            _ => Rule::ForRelief,
        };
        let pod = ranking::select_victim(candidates, shortage, rule)?;
        if !pod.kept_layers.is_empty() {
            return self.evict_kept_layers(pod.clone()).await.then(|| pod.key.clone());
        }

        let message = ranking::message(pod, shortage);
        tracing::debug!(pod = %format_args!("{}/{}", pod.key.0, pod.key.1), "selected to be stopped: {message}");
        self.ctx.node_event(true, "EvictionThresholdMet", format!("Attempting to reclaim {}", resource.name())).await;
        crate::metrics::EVICTIONS.add(&[("eviction_signal", shortage.signal.name())], 1);

        let uid = pod.uid.clone();
        let restarts_in_place = resource == Resource::Memory && rule != Rule::AtThreshold;
        let container_id = restarts_in_place.then(|| self.container_to_restart(pod)).flatten();
        match container_id.clone() {
            Some(container_id) => {
                let kill = MemoryKill { uid, container_id, message };
                self.ctx.strain.send_modify(|state| state.killed = Some(kill));
            }
            None => {
                self.evicted.extend(resource.is_disk().then(|| uid.clone()));
                self.ctx.strain.send_modify(|state| state.evicted = Some(Eviction { uid, message, grace_seconds }));
            }
        }

        let until_ms = now_ms() + EXIT_WAIT_MS;
        self.pending = Some(Pending { key: pod.key.clone(), uid: pod.uid.clone(), container_id, until_ms });
        Some(pod.key.clone())
    }

    /// The container that has grown most. `None` if the pod must go instead: because that container would not restart,
    /// or because its memory is mostly in files that outlive it.
    fn container_to_restart(&self, victim: &Candidate) -> Option<String> {
        let containers = self.memory.containers(&victim.uid);
        let chosen = containers.max_by_key(|container| (container.grown, container.held.bytes()))?;

        let pod = self.directory.get(&victim.key.0, &victim.key.1)?;
        let (name, _) = pod.containers.iter().find(|(_, container)| container.running.as_ref() == Some(&chosen.id))?;
        let frees_memory = chosen.held.anonymous >= chosen.held.shared;
        (frees_memory && restarts(pod.object.spec.as_ref()?, name, KILLED)).then_some(chosen.id)
    }

    async fn measure_kept_layers(&self, shortage: Shortage) -> Vec<Candidate> {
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
    async fn evict_kept_layers(&self, victim: Candidate) -> bool {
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
