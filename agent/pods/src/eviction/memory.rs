//! Follows the memory of every container, and keeps the pods' ceiling and their OOM scores current.
//!
//! It reads the containers often while one grows or the machine's available memory changes, and rarely otherwise.

use super::ceiling::{Ceiling, Reading};
use super::growth::UsageSeries;
use super::oom_scores::{self, Standing};
use crate::context::{Context, now_ms};
use crate::pressure::ranking::GROWTH_BYTES_MIN;
use crate::pressure::signals::Amount;
use crate::spec::resources::has_claim;
use crate::streams::directory::{PodDirectory, PodSnapshot};
use skiff_runtime::cgroup::HeldMemory;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The pause between two samples starts here after a change, and doubles.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(32);
/// A hundredth of the machine's memory is a change.
const CHANGES_PER_CAPACITY: u64 = 100;
/// A smaller container keeps the OOM score of its class.
const SCORED_BYTES_MIN: u64 = 4 << 20;

/// A pod's UID, and the runtime's ID of a container.
type Instance = (String, String);

#[derive(Default)]
struct Tracked {
    series: UsageSeries,
    held: HeldMemory,
    /// The basis of its processes' OOM scores, with its share of the memory in percent. `None` if an earlier agent may
    /// have changed them.
    scored: Option<(Standing, u64)>,
}

/// A running container, as of the latest sample.
pub struct ContainerMemory {
    pub id: String,
    pub held: HeldMemory,
    pub grown: u64,
}

pub struct MemoryWatch {
    containers: BTreeMap<Instance, Tracked>,
    ceiling: Ceiling,
    started_at: Instant,
    /// The same on the clock of the containers' start times.
    started_ms: u64,
    sampled_at: Option<Instant>,
    sampled_available: u64,
    pause: Duration,
}

fn standing(held_bytes: u64, grown: u64, has_data: bool) -> Standing {
    match has_data {
        _ if held_bytes < SCORED_BYTES_MIN || grown >= GROWTH_BYTES_MIN => Standing::Exposed,
        true => Standing::SteadyWithData,
        false => Standing::Steady,
    }
}

impl MemoryWatch {
    pub fn new() -> MemoryWatch {
        MemoryWatch {
            containers: BTreeMap::new(),
            ceiling: Ceiling::default(),
            started_at: Instant::now(),
            started_ms: now_ms(),
            sampled_at: None,
            sampled_available: 0,
            pause: PAUSE_MIN,
        }
    }

    /// Takes a sample if one is due. `threshold` is that of eviction.
    pub async fn update(&mut self, ctx: &Context, pods: &PodDirectory, memory: Amount, threshold: u64) {
        let has_changed = memory.available.abs_diff(self.sampled_available) >= memory.capacity / CHANGES_PER_CAPACITY;
        let pause = if has_changed { PAUSE_MIN } else { self.pause };
        let is_short = memory.available < threshold;
        if !is_short && self.sampled_at.is_some_and(|sampled_at| sampled_at.elapsed() < pause) {
            return;
        }

        self.sampled_at = Some(Instant::now());
        self.sampled_available = memory.available;
        self.update_ceiling(ctx, memory, threshold);

        // The kernel's scores are relative to the limit that was reached.
        let limit = self.ceiling.applied.unwrap_or(memory.capacity);
        let mut previous = std::mem::take(&mut self.containers);
        for (_, pod) in pods.all() {
            for (_, container) in &pod.containers {
                let Some(id) = &container.running else { continue };
                let instance = (pod.uid.clone(), id.clone());
                let mut tracked = previous.remove(&instance).unwrap_or_else(|| self.track(container.started_ms));

                self.sample(&mut tracked, &pod, id, limit).await;
                self.containers.insert(instance, tracked);
            }
        }

        // A container that has loaded its data is spared as soon as possible.
        let is_any_growing = self.containers.values().any(|tracked| tracked.series.growth() >= GROWTH_BYTES_MIN);
        self.pause = if has_changed || is_any_growing { PAUSE_MIN } else { PAUSE_MAX.min(2 * self.pause) };
    }

    pub fn containers(&self, uid: &str) -> impl Iterator<Item = ContainerMemory> {
        let of_pod = self.containers.iter().filter(move |((pod, _), _)| pod == uid);
        of_pod.map(|((_, id), tracked)| ContainerMemory {
            id: id.clone(),
            held: tracked.held,
            grown: tracked.series.growth(),
        })
    }

    fn elapsed_ms(&self) -> u64 {
        self.started_at.elapsed().as_millis() as u64
    }

    /// A new container has grown from nothing. An adopted one has not grown, as far as this agent knows.
    fn track(&self, started_ms: Option<u64>) -> Tracked {
        let mut tracked = Tracked::default();
        if started_ms.is_none_or(|started_ms| started_ms >= self.started_ms) {
            tracked.series.record(self.elapsed_ms(), 0);
            tracked.scored = Some((Standing::Exposed, 0));
        }
        tracked
    }

    async fn sample(&self, tracked: &mut Tracked, pod: &PodSnapshot, id: &str, limit: u64) {
        let Some(sandbox) = pod.sandbox.clone() else { return };
        tracked.held = sandbox.container_cgroup(id).held_memory();
        let bytes = tracked.held.bytes();
        tracked.series.record(self.elapsed_ms(), bytes);

        let standing = standing(bytes, tracked.series.growth(), has_claim(&pod.object));
        let percent = 100 * bytes / limit.max(1);
        let is_current = tracked.scored.is_some_and(|(scored, scored_percent)| {
            scored == standing && (scored_percent == percent || standing == Standing::Exposed)
        });
        if is_current {
            return;
        }

        tracked.scored = Some((standing, percent));
        let id = id.to_owned();
        let adjust = move || {
            let Some(spec) = sandbox.container_spec(&id) else { return Ok(()) };
            oom_scores::apply(&sandbox.container_cgroup(&id).pids(), spec.oom_score_adj, standing, limit)
        };
        if let Err(error) = tokio::task::spawn_blocking(adjust).await.map_err(std::io::Error::other).flatten() {
            tracing::debug!("the OOM scores of a container stay those of its class: {error}");
        }
    }

    fn update_ceiling(&mut self, ctx: &Context, Amount { available, capacity }: Amount, threshold: u64) {
        let Some(cgroup) = ctx.deps.runtime.pods_cgroup() else { return };
        let reading = Reading { capacity, available, threshold, held: cgroup.held_memory().unreclaimable };
        let Some(bytes) = self.ceiling.update(reading) else { return };

        // On v1 the write fails if the pods have grown meanwhile. The next sample tries again.
        match cgroup.limit_resident_memory(bytes) {
            Ok(()) => self.ceiling.applied = Some(bytes),
            Err(error) => tracing::debug!("the memory limit of all pods together is unchanged: {error}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_steady_container_is_spared() {
        for (held_mib, grown_mib, has_data, expected) in [
            (1, 0, true, Standing::Exposed),
            (300, 20, true, Standing::Exposed),
            (300, 5, true, Standing::SteadyWithData),
            (300, 5, false, Standing::Steady),
        ] {
            assert_eq!(standing(held_mib << 20, grown_mib << 20, has_data), expected, "{held_mib} {grown_mib}");
        }
    }
}
