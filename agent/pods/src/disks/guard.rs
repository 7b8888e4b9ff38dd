//! Follows the free space of each disk, names what fills it, and stops the pods of a volume that would take the rest.

use super::growth::{Level, Surveys, Suspect};
use super::reserve::Reserve;
use super::survey::{self, Entry, Writer};
use crate::context::Context;
use crate::spec::critical::is_critical;
use crate::streams::directory::PodDirectory;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_health::usage::DiskConsumer;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use tokio::task::spawn_blocking;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval while no disk could fill up soon.
const CALM_INTERVAL: Duration = Duration::from_secs(5);
const CALM_FREE_BYTES: u64 = 8 << 30;
/// The first walk waits for the pods to start.
const FIRST_SURVEY_AFTER: Duration = Duration::from_secs(60);
/// Unless the disk is full, the pause after a walk is this multiple of its duration.
const PAUSE_FACTOR: u32 = 20;
/// A disk fills fast if it would be full after this many polls.
const FAST_POLLS: u64 = 10;
const STOP_WAIT: Duration = Duration::from_secs(10);

struct Guard {
    ctx: Arc<Context>,
    directory: PodDirectory,
    dir: PathBuf,
    device: u64,
    /// False under the user's own thresholds, and once the file system has rejected one.
    has_reserve: bool,
    level: Level,
    /// The consecutive polls in which the disk has filled fast.
    fast_polls: u32,
    surveys: Surveys,
    surveyed_used: u64,
    first_survey_at: Option<Instant>,
    next_survey_at: Instant,
    stopped: BTreeSet<Writer>,
}

/// Runs until the agent stops.
pub async fn run(ctx: Arc<Context>, directory: PodDirectory) -> TaskResult {
    let mut guards = BTreeMap::<u64, Guard>::new();
    loop {
        // A disk can be mounted at any time.
        let dirs = survey::disk_dirs(&ctx).into_iter();
        let disks: BTreeMap<_, _> = dirs.filter_map(|dir| Some((survey::device_of(&dir)?, dir))).collect();
        guards.retain(|device, _| disks.contains_key(device));

        for (device, dir) in disks {
            let guard = guards.entry(device).or_insert_with(|| Guard::new(&ctx, &directory, dir, device));
            if let Err(error) = guard.poll().await {
                tasks::report_item_error(&format_args!("watching the disk of {}: {error}", guard.dir.display()));
            }
        }

        let is_calm = guards.values().all(|guard| guard.level.free >= CALM_FREE_BYTES);
        skiff_daemon::polling::next_round(if is_calm { CALM_INTERVAL } else { POLL_INTERVAL }).await;
    }
}

impl Guard {
    fn new(ctx: &Arc<Context>, directory: &PodDirectory, dir: PathBuf, device: u64) -> Guard {
        let has_reserve = !ctx.config.pressure.has_own_thresholds;
        let level = read_level(&dir, has_reserve).unwrap_or_default();
        Guard {
            ctx: ctx.clone(),
            directory: directory.clone(),
            dir,
            device,
            has_reserve,
            level,
            fast_polls: 0,
            surveys: Surveys::starting_with(SystemTime::now(), level, &[]),
            surveyed_used: level.used(),
            first_survey_at: Some(Instant::now() + FIRST_SURVEY_AFTER),
            next_survey_at: Instant::now(),
            stopped: BTreeSet::new(),
        }
    }

    async fn poll(&mut self) -> io::Result<()> {
        let used_before = self.level.used();
        self.level = read_level(&self.dir, self.has_reserve)?;
        let is_fast = self.level.used().saturating_sub(used_before) * FAST_POLLS > self.level.free;
        self.fast_polls = if is_fast { self.fast_polls + 1 } else { 0 };

        // One large file is no trend.
        let is_full = self.level.is_full(self.fast_polls >= 2);
        if !is_full && self.level.has_room() {
            self.resume_pods();
        }
        if self.is_survey_due(is_full) {
            self.investigate(is_full).await?;
        }
        self.adjust_reserve().await
    }

    fn is_survey_due(&self, is_full: bool) -> bool {
        let now = Instant::now();
        let is_nearly_full = self.level.free < self.level.capacity / 8;
        let is_first = self.first_survey_at.is_some_and(|at| at <= now || is_nearly_full);
        let has_changed = self.level.used().abs_diff(self.surveyed_used) >= self.level.survey_step();

        // Before that, the node knows neither the names of its volumes nor their pods.
        self.ctx.now().synced && (is_first || has_changed && (is_full || self.next_survey_at <= now))
    }

    async fn survey(&mut self) -> io::Result<Vec<Entry>> {
        let began = Instant::now();
        let ctx = self.ctx.clone();
        let directory = self.directory.clone();
        let device = self.device;
        let entries = spawn_blocking(move || survey::measure(&ctx, &directory, device)).await?;

        self.level = read_level(&self.dir, self.has_reserve)?;
        self.surveyed_used = self.level.used();
        self.first_survey_at = None;
        self.next_survey_at = Instant::now() + began.elapsed() * PAUSE_FACTOR;
        Ok(entries)
    }

    async fn investigate(&mut self, is_full: bool) -> io::Result<()> {
        let entries = self.survey().await?;
        self.surveys.record(SystemTime::now(), self.level, &entries);
        let suspect = self.surveys.suspect(self.level, &entries);

        let may_stop = is_full && !self.ctx.config.pressure.has_own_thresholds;
        let culprit =
            suspect.as_ref().filter(|suspect| may_stop && suspect.must_stop(self.level, !self.stopped.is_empty()));
        let has_stopped = culprit.is_some_and(|culprit| self.stop_writers(culprit));

        // While the cause is stopped, the next largest writer is not to blame.
        if has_stopped || self.stopped.is_empty() {
            self.report(suspect.as_ref());
        }

        // What the stopped pods have written must not count against a pod that comes to clean up.
        if has_stopped {
            self.wait_for_stop().await;
            let entries = self.survey().await?;
            self.surveys = Surveys::starting_with(SystemTime::now(), self.level, &entries);
        }
        Ok(())
    }

    fn report(&self, suspect: Option<&Suspect<'_>>) {
        let stopped = self.stopped.iter().map(|((namespace, name), _)| format!("{namespace}/{name}")).collect();
        let consumer = suspect.map(|suspect| DiskConsumer {
            item: suspect.entry.item.clone(),
            grown_bytes: suspect.grown,
            stopped,
        });
        self.ctx.shortages.note_disk_consumer(self.device, consumer);
    }

    /// Returns whether any was running.
    fn stop_writers(&mut self, culprit: &Suspect<'_>) -> bool {
        let message = format!(
            "The {} has filled the disk of node {}. The pod starts again when that disk has room, so delete files \
             there with `skiff compose run`, or in another pod",
            culprit.entry.item, self.ctx.config.node_name
        );

        let stopped_before = self.stopped.len();
        for writer @ ((namespace, name), uid) in &culprit.entry.writers {
            let may_stop = self.directory.get(namespace, name).is_some_and(|pod| !is_critical(&pod.object));
            if may_stop && self.stopped.insert(writer.clone()) {
                self.ctx.strain.send_modify(|state| drop(state.awaiting_disk.insert(uid.clone(), message.clone())));
            }
        }
        self.stopped.len() > stopped_before
    }

    async fn wait_for_stop(&self) {
        let is_running = |((namespace, name), uid): &Writer| {
            let pod = self.directory.get(namespace, name).filter(|pod| pod.uid == *uid);
            pod.is_some_and(|pod| pod.containers.iter().any(|(_, container)| container.running.is_some()))
        };

        let deadline = Instant::now() + STOP_WAIT;
        while self.stopped.iter().any(is_running) && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    fn resume_pods(&mut self) {
        if self.stopped.is_empty() {
            return;
        }

        let stopped = std::mem::take(&mut self.stopped);
        let was_stopped = |uid: &String| stopped.iter().any(|(_, stopped)| stopped == uid);
        self.ctx.strain.send_modify(|state| state.awaiting_disk.retain(|uid, _| !was_stopped(uid)));
        self.report(None);
    }

    /// It gives away half at a time, in case that the next writer takes all of that too.
    async fn adjust_reserve(&mut self) -> io::Result<()> {
        let Level { capacity, free, reserved, released } = self.level;
        let full_bytes = Reserve::full_bytes(capacity);
        let reserve = Reserve::of(&self.dir);

        if reserved > 0 && (!self.has_reserve || free < self.level.floor().min(full_bytes / 2)) {
            tracing::debug!(dir = %self.dir.display(), "releasing half of the disk's reserve");
            spawn_blocking(move || reserve.shrink_to(reserved >> 21 << 20)).await??;
        } else if released > 0 && self.level.has_room() {
            self.has_reserve = spawn_blocking(move || reserve.fill(full_bytes)).await??;
        }
        Ok(())
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.resume_pods();
    }
}

fn read_level(dir: &std::path::Path, has_reserve: bool) -> io::Result<Level> {
    let disk = nix::sys::statvfs::statvfs(dir)?;
    let capacity = disk.blocks() * disk.fragment_size();
    let reserved = Reserve::of(dir).bytes();
    let released = if has_reserve { Reserve::full_bytes(capacity).saturating_sub(reserved) } else { 0 };

    Ok(Level { capacity, free: disk.blocks_available() * disk.fragment_size(), reserved, released })
}
