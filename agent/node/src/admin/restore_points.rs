//! Lists, takes and reads the restore points of `local-path` and replicated volumes, for a server.

use super::backup_pause;
use super::point_repository::{PointRepository, Writer};
use super::replicated::ReplicatedVolumes;
use super::shared_pause::{self, Seat};
use super::volume_moves::on_thread;
use crate::serve::{Response, Serve as _};
use anyhow::{Context as _, Result, bail, ensure};
use axum::extract::State;
use axum::{Json, Router};
use parking_lot::Mutex;
use skiff_pods::{Key, LocalVolumes, PodDirectory, PodManager, PointSpace, VolumeRestores};
use skiff_routes::agent::volumes as routes;
use skiff_storage::local_volumes::is_directory_name;
use skiff_storage::restore_points::{Point, Source, TAKE_TIME_MAX, TakeRequest, Use, UseRequest};
use skiff_tree::{Check, Pass, Pause};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, UNIX_EPOCH};

/// A point of a local volume takes a few seconds if it has to read this much, or to list this many files.
const CHANGED_BYTES_MAX: u64 = 512 << 20;
const FILES_MAX: u64 = 100_000;
/// Each volume of a pause has its own threads and buffers.
const PAUSED_VOLUMES_MAX: usize = 16;
/// The work for the next point waits until the deploy has probably ended.
const BASE_DELAY: Duration = Duration::from_secs(30);
const TOO_SLOW: &str = "it would take too long";

/// Held during the work that no request waits for, so that it takes one core at most.
static BACKGROUND: Mutex<()> = Mutex::new(());

/// All methods block.
struct Points {
    volumes_dir: PathBuf,
    pods: PodDirectory,
    space: PointSpace,
    restores: Arc<VolumeRestores>,
    replicated: Arc<ReplicatedVolumes>,
}

pub fn routes(data_dir: &Path, pods: &PodManager, replicated: Arc<ReplicatedVolumes>) -> Router {
    let points = Points {
        volumes_dir: data_dir.join("agent/volumes"),
        pods: pods.streams().clone(),
        space: pods.point_space(),
        restores: pods.volume_restores(),
        replicated,
    };
    Router::new()
        .json(&routes::LIST_POINTS, list)
        .json(&routes::TAKE_POINT, take)
        .json(&routes::POINT_SPACE, check_space)
        .json(&routes::USE_POINT, use_point)
        .with_state(Arc::new(points))
}

type Shared = State<Arc<Points>>;

async fn list(State(points): Shared, Json(sources): Json<Vec<Source>>) -> Response<Json<BTreeMap<String, Vec<Point>>>> {
    let list = move || sources.iter().map(|source| Ok((source.volume.claim.clone(), points.list(source)?))).collect();
    on_thread(list).await.map(Json)
}

async fn take(State(points): Shared, Json(request): Json<TakeRequest>) -> Response<Json<BTreeMap<String, String>>> {
    on_thread(move || Ok(points.take(&request))).await.map(Json)
}

async fn check_space(State(points): Shared, Json(()): Json<()>) -> Response<Json<()>> {
    let checked = points.replicated.storage.ensure_space_for_points().await;
    checked.map(Json).map_err(|error| (http::StatusCode::CONFLICT, format!("{error:#}")))
}

async fn use_point(State(points): Shared, Json(request): Json<UseRequest>) -> Response<Json<()>> {
    on_thread(move || points.use_point(&request)).await.map(Json)
}

fn claim_of(source: &Source) -> Key {
    (source.volume.namespace.clone(), source.volume.claim.clone())
}

/// Why a local volume gets no point.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Obstacle {
    Space,
    Time,
}

fn obstacle(changed_bytes: u64, free_bytes: u64) -> Option<Obstacle> {
    if changed_bytes >= free_bytes {
        return Some(Obstacle::Space);
    }
    (changed_bytes > CHANGED_BYTES_MAX).then_some(Obstacle::Time)
}

/// Also ends a listing that has too many files, which would delay each deploy for nothing.
fn counting(check: Check) -> Check {
    let files = AtomicU64::new(0);

    Arc::new(move || {
        if files.fetch_add(1, Ordering::Relaxed) > FILES_MAX {
            return Err(io::Error::other(format!("{TOO_SLOW}, because it has too many files")));
        }
        check()
    })
}

impl Points {
    fn directory<'s>(&self, source: &'s Source) -> Result<&'s str> {
        let directory = &source.volume.directory;
        ensure!(is_directory_name(directory), "{directory:?} is not a volume's directory");
        Ok(directory)
    }

    fn list(&self, source: &Source) -> Result<Vec<Point>> {
        let directory = self.directory(source)?;
        if source.is_replicated {
            return self.replicated.runtime.block_on(self.replicated.storage.points(directory));
        }
        Ok(PointRepository::open(self.space.path(directory))?.points())
    }

    /// Returns the reason for each claim that gets no point.
    fn take(self: &Arc<Self>, request: &TakeRequest) -> BTreeMap<String, String> {
        let deadline = Instant::now() + TAKE_TIME_MAX;
        let check: Check =
            Arc::new(move || if Instant::now() < deadline { Ok(()) } else { Err(io::Error::other(TOO_SLOW)) });
        let take_one = |source: &&Source, seat: Option<&Seat<'_>>| match seat {
            Some(seat) if !source.is_replicated => self.take_local(request, source, seat, &check),
            _ => self.take_replicated(request, source, seat, &check),
        };

        let (paused, alone): (Vec<_>, Vec<_>) =
            request.sources.iter().partition(|source| self.needs_pause(source, &request.sources));
        let mut results: Vec<_> = alone.iter().map(|source| (source, take_one(source, None))).collect();

        let (paused, surplus) = paused.split_at(paused.len().min(PAUSED_VOLUMES_MAX));
        results.extend(surplus.iter().map(|source| (source, Err(anyhow::anyhow!("the project has too many volumes")))));

        let claims: Vec<_> = paused.iter().map(|source| claim_of(source)).collect();
        let pause = || backup_pause::begin_without_hooks(&self.pods, &claims);
        results
            .extend(paused.iter().zip(shared_pause::run(paused, pause, |source, seat| take_one(source, Some(seat)))));

        let failures = results.into_iter().filter_map(|(source, result)| Some((source, result.err()?)));
        failures.map(|(source, error)| (source.volume.claim.clone(), format!("{error:#}"))).collect()
    }

    /// A snapshot in Ceph is atomic, so only a pod that also writes to another of the volumes has to pause for it.
    fn needs_pause(&self, source: &Source, all: &[Source]) -> bool {
        let writers = |source| backup_pause::writers(&self.pods, &claim_of(source)).into_iter().map(|(key, _)| key);
        let own: Vec<_> = writers(source).collect();

        !source.is_replicated
            || all.iter().filter(|other| *other != source).flat_map(writers).any(|pod| own.contains(&pod))
    }

    fn take_replicated(
        &self,
        request: &TakeRequest,
        source: &Source,
        seat: Option<&Seat<'_>>,
        check: &Check,
    ) -> Result<()> {
        let ReplicatedVolumes { storage, runtime, .. } = &*self.replicated;
        let image = self.directory(source)?;
        runtime.block_on(storage.admit_point(image))?;
        if request.is_dry_run {
            return Ok(());
        }

        let new = match seat {
            None => runtime.block_on(storage.begin_point(image))?,
            Some(seat) => {
                // Little is then left to write out during the pause.
                runtime.block_on(storage.flush(image))?;

                let resume = seat.begin();
                let new = runtime.block_on(storage.begin_point(image));
                ensure!(resume(), seat.problem());
                new?
            }
        };

        check()?;
        runtime.block_on(new.keep(request.point))
    }

    fn take_local(
        self: &Arc<Self>,
        request: &TakeRequest,
        source: &Source,
        seat: &Seat<'_>,
        check: &Check,
    ) -> Result<()> {
        let directory = self.directory(source)?;
        let volume = self.volumes_dir.join(directory);
        LocalVolumes::new(&self.volumes_dir).check(directory)?;
        ensure!(volume.is_dir(), "it has no data yet");

        let listing = Pass::list(&volume, UNIX_EPOCH, counting(check.clone()))?;
        let repository = PointRepository::open(self.space.path(directory))?;
        let changed_bytes = repository.changed_bytes(&listing);
        let size_bytes = listing.entries().fold(0, |sum: u64, entry| sum.saturating_add(entry.content_bytes()));
        let obstacle = obstacle(changed_bytes, self.space.free_bytes()? + repository.older_bytes()?);
        drop(listing);

        if !request.is_dry_run {
            let mut writer = self.writer(directory, check)?;
            let mut save = || {
                writer.make_room(|| Ok(changed_bytes < self.space.free_bytes()?))?;
                self.save(&mut writer, &volume, seat, check)?;
                writer.keep(request.point, size_bytes)
            };
            let saved = if obstacle.is_none() { save() } else { Ok(()) };
            drop(writer);

            self.prepare_next(volume, obstacle == Some(Obstacle::Time) || check().is_err());
            saved?;
        }
        match obstacle {
            None => Ok(()),
            Some(Obstacle::Space) => bail!(
                "it needs {} MiB, and restore points may fill only a tenth of its node's disk and half of what is free",
                changed_bytes.div_ceil(1 << 20)
            ),
            Some(Obstacle::Time) => bail!("{TOO_SLOW}, because {} MiB are new or have changed", changed_bytes >> 20),
        }
    }

    /// Waits for the work that an earlier point has left.
    fn writer(&self, directory: &str, check: &Check) -> Result<Writer> {
        loop {
            if let Some(writer) = Writer::open(self.space.create(directory)?)? {
                return Ok(writer);
            }
            check().context("its node is still preparing the next one")?;
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    fn save(&self, writer: &mut Writer, volume: &Path, seat: &Seat<'_>, check: &Check) -> Result<()> {
        let free_bytes = self.space.free_bytes()?;
        let pause = VolumePause { scratch: &self.volumes_dir, free_bytes, seat: Some(seat) };

        ensure!(writer.save(volume, &pause, check, free_bytes)?, seat.problem());
        Ok(check()?)
    }

    /// A copy that filled the disk would have the restore points deleted, including its own source.
    fn ensure_space_for_copy(&self, bytes: u64) -> Result<()> {
        ensure!(
            bytes <= self.space.spare_bytes()?,
            "its disk is too full for the earlier data, which needs {} MiB besides the share of the disk that a node \
             keeps free; delete other data there, and try again",
            bytes.div_ceil(1 << 20)
        );
        Ok(())
    }

    /// Frees space, and with `needs_base` saves the volume without a pause, so that the next point reads less.
    fn prepare_next(self: &Arc<Self>, volume: PathBuf, needs_base: bool) {
        static WAITING: Mutex<BTreeMap<PathBuf, bool>> = Mutex::new(BTreeMap::new());
        if WAITING.lock().insert(volume.clone(), needs_base).is_some() {
            return;
        }

        let points = self.clone();
        std::thread::spawn(move || {
            std::thread::sleep(BASE_DELAY);
            let _turn = BACKGROUND.lock();

            let needs_base = WAITING.lock().remove(&volume).unwrap_or_default();
            if let Err(error) = points.tidy(&volume, needs_base) {
                tracing::info!("cannot prepare the next restore point of {}: {error:#}", volume.display());
            }
        });
    }

    fn tidy(&self, volume: &Path, needs_base: bool) -> Result<()> {
        let dir = self.space.path(&volume.file_name().unwrap_or_default().to_string_lossy());
        let Some(mut writer) = Writer::open(dir.clone())?.filter(|_| dir.is_dir()) else { return Ok(()) };

        let free_bytes = self.space.free_bytes()?;
        let pause = VolumePause { scratch: &self.volumes_dir, free_bytes, seat: None };
        let unlimited: Check = Arc::new(|| Ok(()));
        let saved = if needs_base { writer.save(volume, &pause, &unlimited, free_bytes).map(drop) } else { Ok(()) };

        writer.prune(self.space.free_bytes()?)?;
        Ok(saved?)
    }

    fn use_point(&self, UseRequest { point, source, action }: &UseRequest) -> Result<()> {
        let ReplicatedVolumes { storage, runtime, .. } = &*self.replicated;
        let directory = self.directory(source)?;
        // The work of an interrupted request may still be running.
        let turn = self.replicated.turn(directory);
        let _turn = turn.lock();

        match action {
            Use::SetAside { revision } => runtime.block_on(storage.set_aside(&source.volume, *point, *revision)),
            Use::RollBack { revision } => runtime.block_on(storage.roll_back(&source.volume, *point, *revision)),
            Use::Stage { copy } if source.is_replicated => {
                let clone = runtime.block_on(storage.open_point(directory, *point))?;
                let root = runtime.block_on(clone.mount()).context("mounting the restore point")?;
                self.ensure_space_for_copy(skiff_tree::usage(&root)?.bytes)?;
                self.restores.copy_from(copy, &root)
            }
            Use::Stage { copy } => {
                let repository = PointRepository::open(self.space.path(directory))?;
                self.ensure_space_for_copy(repository.size_bytes(*point))?;

                let send =
                    |output: &mut dyn io::Write| skiff_tree::pack(output, |packer| repository.read(*point, packer));
                let receive = |input: &mut dyn io::Read| {
                    self.restores.upload(copy, input).map_err(|error| io::Error::other(format!("{error:#}")))
                };
                Ok(skiff_tree::piped(send, receive)?)
            }
        }
    }
}

struct VolumePause<'p> {
    scratch: &'p Path,
    free_bytes: u64,
    /// `None` for a snapshot that only serves as a base.
    seat: Option<&'p Seat<'p>>,
}

impl Pause for VolumePause<'_> {
    fn scratch(&self) -> io::Result<(&Path, u64)> {
        Ok((self.scratch, self.free_bytes))
    }

    fn begin(&self) -> Box<dyn FnOnce() -> bool + '_> {
        match self.seat {
            Some(seat) => Box::new(seat.begin()),
            None => Box::new(|| false),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_volume_gets_a_point_only_if_that_is_quick_and_fits() {
        for (changed_mib, free_mib, expected) in [
            (512, 513, None),
            (513, 9999, Some(Obstacle::Time)),
            (9999, 9999, Some(Obstacle::Space)),
            (0, 0, Some(Obstacle::Space)),
        ] {
            assert_eq!(obstacle(changed_mib << 20, free_mib << 20), expected, "{changed_mib} of {free_mib} MiB");
        }
    }
}
