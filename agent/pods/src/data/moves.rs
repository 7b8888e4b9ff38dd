//! A node's part in moving a `local-path` volume, as its source or its target.
//!
//! The target builds its copy in `.incoming`, and renames it into place at the end of the last pass, before the move is
//! decided. So `.incoming` never has a current copy, and is removed whenever the agent starts.

use super::local_volumes::LocalVolumes;
use super::move_record::{Effect, MoveRecord, State};
use super::space;
use super::trash::VolumeTrash;
use crate::context::Context;
use crate::storage::quota;
use anyhow::{Context as _, bail, ensure};
use parking_lot::Mutex;
use skiff_runtime::{durable, private};
use skiff_storage::local_volumes::is_directory_name;
use skiff_storage::volume_moves::{Amount, MovedVolume, Step, StepRequest, Survey};
use skiff_tree::{Receiver, Sender};
use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

const INCOMING: &str = ".incoming";
/// A move leaves this share of the disk free above the eviction thresholds.
pub(crate) const MARGIN_PERCENT: u64 = 1;

/// All methods block.
pub struct VolumeMoves {
    pub(crate) ctx: Arc<Context>,
    volumes: LocalVolumes,
    trash: VolumeTrash,
    /// The copies in progress, by directory. The lock is also held while a record changes.
    sessions: Mutex<HashMap<String, Arc<Session>>>,
}

struct Session {
    id: u64,
    volume: MovedVolume,
    role: Role,
    received_bytes: AtomicU64,
    is_ended: AtomicBool,
}

enum Role {
    Source(Mutex<Sender>),
    Target { receiver: Mutex<Receiver>, staging: PathBuf },
}

impl Drop for Session {
    fn drop(&mut self) {
        if let Role::Target { staging, .. } = &self.role
            && let Err(error) = skiff_tree::remove_dir_all(staging)
        {
            tracing::warn!("cannot remove {} before the agent's next start: {error}", staging.display());
        }
    }
}

impl VolumeMoves {
    pub(crate) fn new(ctx: Arc<Context>) -> VolumeMoves {
        let volumes = LocalVolumes::new(&ctx.config.volumes_dir);
        let trash = VolumeTrash::new(&ctx.config.volumes_dir);
        VolumeMoves { ctx, volumes, trash, sessions: Mutex::default() }
    }

    fn dir(&self) -> &Path {
        &self.ctx.config.volumes_dir
    }

    /// Removes the partial copies that an earlier agent has left.
    pub(crate) fn remove_abandoned(&self) -> io::Result<()> {
        let sessions = self.sessions.lock();
        let incoming = self.dir().join(INCOMING);
        if sessions.is_empty() && incoming.try_exists()? {
            skiff_tree::remove_dir_all(incoming)?;
        }
        Ok(())
    }

    /// The space on the volumes' disk that can be used without causing disk pressure.
    pub fn spare(&self) -> io::Result<Amount> {
        space::spare(&self.ctx.config, MARGIN_PERCENT)
    }

    pub fn survey(&self, directories: &[String]) -> anyhow::Result<Survey> {
        self.volumes.check_disk()?;
        let spare = self.spare()?;
        let mut survey = Survey { spare, trash: self.trash.list()?, ..Survey::default() };

        for (directory, session) in self.sessions.lock().iter() {
            survey.received.insert(directory.clone(), session.received_bytes.load(Ordering::Relaxed));
        }

        for directory in directories.iter().filter(|directory| is_directory_name(directory)) {
            let measured = skiff_tree::usage(&self.dir().join(directory));
            if let Ok(usage) = &measured {
                survey.used.insert(directory.clone(), Amount { bytes: usage.bytes, files: usage.files });
            }
            if let Err(error) = self.check_movable(directory).and_then(|()| Ok(measured?)) {
                survey.problems.insert(directory.clone(), format!("{error:#}"));
            }
        }
        Ok(survey)
    }

    pub fn undelete(&self, id: &str) -> anyhow::Result<()> {
        self.volumes.check_disk()?;
        self.trash.restore(id)
    }

    fn check_movable(&self, directory: &str) -> anyhow::Result<()> {
        self.volumes.check(directory)?;
        let path = self.dir().join(directory);
        ensure!(path.try_exists()?, "the node has no data for it");

        let is_plain = !path.is_symlink() && durable::mount_point(&path)? == durable::mount_point(self.dir())?;
        ensure!(is_plain, "{} is a mount point or a link; only a plain directory can move", path.display());
        Ok(())
    }

    /// Takes a step. Returns whether no pod is using the volume.
    pub fn step(&self, StepRequest { id, volume, step }: StepRequest) -> anyhow::Result<bool> {
        let directory = &volume.directory;
        ensure!(is_directory_name(directory), "{directory:?} is not a volume's directory");
        let mut sessions = self.sessions.lock();
        let record = MoveRecord::read(self.dir(), directory)?;

        let state = match record.decide(id, step) {
            Effect::Enter(state) => state,
            Effect::Trash(reason) => self.remove(&volume, reason).map(|()| State::Finished)?,
            Effect::Ignore => return Ok(true),
            Effect::Reject(reason) => bail!("{reason}"),
        };
        let next = MoveRecord { id, state };
        if next != record {
            next.write(self.dir(), directory).context("recording the move")?;
            tracing::debug!(claim = %volume, id, ?step, ?state, "took a step of the volume's move");
        }

        let ended = match step {
            Step::BeginSending | Step::BeginReceiving => {
                sessions.insert(directory.clone(), self.begin(id, &volume, step)?)
            }
            Step::Commit | Step::Abort => sessions.remove(directory),
            Step::Hold => None,
        };
        if let Some(session) = &ended {
            session.is_ended.store(true, Ordering::Relaxed);
        }

        // Dropping the session can delete many files.
        drop(sessions);
        Ok(!self.is_in_use(&volume))
    }

    fn begin(&self, id: u64, volume: &MovedVolume, step: Step) -> anyhow::Result<Arc<Session>> {
        let role = if step == Step::BeginSending {
            self.check_movable(&volume.directory)?;
            Role::Source(Mutex::new(Sender::new(&self.dir().join(&volume.directory))))
        } else {
            self.volumes.check_disk()?;
            let staging = self.dir().join(INCOMING).join(format!("{id}-{:08x}", rand::random::<u32>()));
            private::dir(&staging)?;

            // Files inherit their quota project when they are created. The limit is set when a pod starts.
            if let Err(error) = quota::limit(&staging, 0) {
                tracing::debug!(claim = %volume, "the volume's size will not be enforced: {error}");
            }
            Role::Target { receiver: Mutex::new(Receiver::new(&staging.join("data"))), staging }
        };

        Ok(Arc::new(Session { id, volume: volume.clone(), role, received_bytes: 0.into(), is_ended: false.into() }))
    }

    /// Whether a pod with the volume's claim may have processes on this node.
    pub fn is_in_use(&self, volume: &MovedVolume) -> bool {
        self.ctx.running.uses(&(volume.namespace.clone(), volume.claim.clone()))
    }

    fn remove(&self, volume: &MovedVolume, reason: &str) -> anyhow::Result<()> {
        Ok(self.volumes.delete(&volume.directory, || self.trash.put(volume, reason))?)
    }

    fn session(&self, id: u64, directory: &str) -> anyhow::Result<Arc<Session>> {
        let session = self.sessions.lock().get(directory).filter(|session| session.id == id).cloned();
        session.context("the node's agent has restarted, or the move has ended")
    }

    /// Checks that a pass may be sent, and returns the function that writes it.
    pub fn send(
        &self,
        id: u64,
        directory: &str,
        is_last: bool,
    ) -> anyhow::Result<impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + use<>> {
        let session = self.session(id, directory)?;
        self.check_movable(directory)?;

        if is_last {
            let is_held = MoveRecord::read(self.dir(), directory)? == MoveRecord { id, state: State::Held };
            ensure!(is_held && !self.is_in_use(&session.volume), "a pod may still write to the volume");
        }

        Ok(move |output: &mut dyn Write| match &session.role {
            Role::Source(sender) => sender.try_lock().ok_or_else(busy)?.send(is_last, output),
            Role::Target { .. } => Err(io::Error::other("this node is the move's target")),
        })
    }

    /// Applies a pass. After the last one, the copy becomes the volume's directory.
    pub fn receive(&self, id: u64, directory: &str, is_last: bool, input: &mut dyn Read) -> anyhow::Result<()> {
        let session = self.session(id, directory)?;
        let Role::Target { receiver, staging } = &session.role else { bail!("this node is the move's source") };
        let mut receiver = receiver.try_lock().ok_or_else(busy)?;

        let check = || {
            if session.is_ended.load(Ordering::Relaxed) {
                return Err(io::Error::other("the move has ended"));
            }
            let spare = self.spare()?;
            if spare.bytes == 0 || spare.files == 0 {
                return Err(io::Error::other("its disk is almost full"));
            }
            Ok(())
        };
        receiver.receive(&mut Counted { input, bytes: &session.received_bytes }, &check)?;
        if !is_last {
            return Ok(());
        }

        let mut sessions = self.sessions.lock();
        ensure!(!session.is_ended.swap(true, Ordering::Relaxed), "the move has ended");
        sessions.remove(directory);

        self.trash.put(&session.volume, "replaced by a move")?;
        MoveRecord { id, state: State::Received }.write(self.dir(), directory)?;
        fs::rename(staging.join("data"), self.dir().join(directory))?;
        File::open(self.dir())?.sync_all()?;
        Ok(self.volumes.accept_volume(directory)?)
    }
}

fn busy() -> io::Error {
    io::Error::other("an earlier pass is still running")
}

struct Counted<'a> {
    input: &'a mut dyn Read,
    bytes: &'a AtomicU64,
}

impl Read for Counted<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        self.bytes.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }
}
