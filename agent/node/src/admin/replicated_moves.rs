//! A node's part in a move to or from the class `replicated`: the side that has the image.
//!
//! As the source, it reads snapshots while the pods run, so they may change their node. The last pass attaches
//! the image, which fences any writer that is left. As the target, it creates the image and detaches it after the last
//! pass. Only the node's record of a move permits deleting an image, so a restored cluster cannot roll back a move that
//! has ended.

use super::replicated::{ReplicatedVolumes, explain_full};
use super::volume_moves::{on_thread, read_body, stream_pass};
use crate::serve::{Response, Serve as _};
use anyhow::{Context as _, bail, ensure};
use axum::body::Body;
use axum::extract::{Path as UrlPath, State};
use axum::{Json, Router};
use parking_lot::{Mutex, MutexGuard};
use skiff_pods::{MoveEffect, MoveRecord, MoveState, VolumeMoves};
use skiff_routes::agent::volumes as routes;
use skiff_storage::local_volumes::is_directory_name;
use skiff_storage::volume_moves::{MovedVolume, Step, StepRequest};
use skiff_tree::{Receiver, Sender};
use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::UNIX_EPOCH;

const BUSY: &str = "an earlier pass is still running";
const ENDED: &str = "the move has ended";

/// All methods block.
struct ReplicatedMoves {
    volumes_dir: PathBuf,
    volumes: Arc<ReplicatedVolumes>,
    local: Arc<VolumeMoves>,
    /// The copies in progress, by image. The lock is also held while a record changes.
    sessions: Mutex<HashMap<String, Arc<Session>>>,
}

struct Session {
    id: u64,
    volume: MovedVolume,
    role: Mutex<Role>,
    is_ended: AtomicBool,
}

enum Role {
    Source(Sender),
    Target(Receiver),
}

type Moves = State<Arc<ReplicatedMoves>>;
type Pass = UrlPath<routes::ImagePass>;

pub fn routes(data_dir: &Path, volumes: Arc<ReplicatedVolumes>, local: Arc<VolumeMoves>) -> Router {
    let moves =
        ReplicatedMoves { volumes_dir: data_dir.join("agent/volumes"), volumes, local, sessions: Mutex::default() };
    Router::new()
        .json(&routes::IMAGE_STEP, step)
        .serve(&routes::SEND_IMAGE, send)
        .serve(&routes::RECEIVE_IMAGE, receive)
        .with_state(Arc::new(moves))
}

async fn step(State(moves): Moves, Json(request): Json<StepRequest>) -> Response<Json<bool>> {
    on_thread(move || moves.step(request)).await.map(Json)
}

async fn send(State(moves): Moves, UrlPath((id, image, is_last, revision)): Pass) -> Body {
    stream_pass(id, move |output| {
        let sent = moves.send(id, &image, is_last.then_some(revision), output);
        sent.or_else(|error| {
            tracing::info!(id, image, "cannot send a replicated volume: {error:#}");
            Sender::fail(&format!("{error:#}"), output)
        })
    })
}

async fn receive(State(moves): Moves, UrlPath((id, image, is_last, _)): Pass, body: Body) -> Response<Json<()>> {
    read_body(image, body, move |image, input| moves.receive(id, image, is_last, input)).await
}

/// The node may also be the other side of the move, with a directory that has the image's name.
fn record_name(image: &str) -> String {
    format!("{image}@replicated")
}

/// Unlike a directory, an image exists from the first step on, and its hold is on the PersistentVolume.
fn decide(record: MoveRecord, id: u64, step: Step) -> MoveEffect {
    match (step, record.state) {
        (Step::Abort, MoveState::Receiving) if id == record.id => MoveEffect::Trash("move rolled back"),
        (Step::BeginSending, MoveState::Held) if id > record.id => MoveEffect::Enter(MoveState::Sending),
        _ => record.decide(id, step),
    }
}

impl ReplicatedMoves {
    fn sessions(&self) -> MutexGuard<'_, HashMap<String, Arc<Session>>> {
        self.sessions.lock()
    }

    fn session(&self, id: u64, image: &str) -> anyhow::Result<Arc<Session>> {
        let session = self.sessions().get(image).filter(|session| session.id == id).cloned();
        session.context("the node's agent has restarted, or the move has ended")
    }

    /// Takes a step. Returns whether no pod on this node is using the volume.
    fn step(&self, StepRequest { id, volume, step }: StepRequest) -> anyhow::Result<bool> {
        let ReplicatedVolumes { runtime, storage, .. } = &*self.volumes;
        let image = &volume.directory;
        ensure!(is_directory_name(image), "{image:?} is not a volume's image");
        let mut sessions = self.sessions();
        let record = MoveRecord::read(&self.volumes_dir, &record_name(image))?;

        let effect = decide(record, id, step);
        let state = match effect {
            MoveEffect::Enter(state) => state,
            MoveEffect::Trash(_) => MoveState::Finished,
            MoveEffect::Ignore => return Ok(true),
            MoveEffect::Reject(reason) => bail!("{reason}"),
        };

        if state == MoveState::Finished && record.state != MoveState::Finished {
            if let Some(session) = sessions.remove(image) {
                session.is_ended.store(true, Ordering::Relaxed);
            }
            self.volumes.unmount(image)?;
        }
        if let MoveEffect::Trash(reason) = effect {
            runtime.block_on(storage.delete(image))?;
            tracing::info!(claim = %volume, image, reason, "deleted the volume's unused image");
        }

        let next = MoveRecord { id, state };
        if next != record {
            next.write(&self.volumes_dir, &record_name(image)).context("recording the move")?;
        }

        let role = match step {
            Step::BeginSending => Role::Source(Sender::new(Path::new(""))),
            // A repeated step keeps the session, whose lock keeps two passes from writing to the image.
            Step::BeginReceiving if !sessions.contains_key(image) => {
                runtime.block_on(storage.create(image, volume.size_bytes()))?;
                Role::Target(Receiver::new(&runtime.block_on(storage.mount(image, id))?))
            }
            _ => return Ok(!self.local.is_in_use(&volume)),
        };
        let session = Session { id, volume: volume.clone(), role: Mutex::new(role), is_ended: false.into() };
        sessions.insert(image.clone(), Arc::new(session));
        Ok(!self.local.is_in_use(&volume))
    }

    /// Writes a pass. The last one has the revision at which it attaches the image.
    fn send(&self, id: u64, image: &str, last_revision: Option<u64>, output: &mut dyn Write) -> anyhow::Result<()> {
        let session = self.session(id, image)?;
        let mut role = session.role.try_lock().context(BUSY)?;
        let Role::Source(sender) = &mut *role else { bail!("this node is the move's target") };

        let Some(revision) = last_revision else {
            let claim = (session.volume.namespace.clone(), session.volume.claim.clone());
            let moment = self.volumes.snapshot(image, &claim, false)?;
            let sent = sender.send_from(&self.volumes.open(&moment)?, moment.settled_before, output);

            // The next pass can arrive while the snapshot is deleted.
            drop(role);
            return Ok(sent?);
        };

        let is_held =
            MoveRecord::read(&self.volumes_dir, &record_name(image))? == MoveRecord { id, state: MoveState::Held };
        ensure!(is_held && !self.local.is_in_use(&session.volume), "a pod may still write to the volume");
        self.volumes.while_mounted(image, revision, |data| Ok(sender.send_from(data, UNIX_EPOCH, output)?))
    }

    fn receive(&self, id: u64, image: &str, is_last: bool, input: &mut dyn Read) -> anyhow::Result<()> {
        let session = self.session(id, image)?;
        let mut role = session.role.try_lock().context(BUSY)?;
        let Role::Target(receiver) = &mut *role else { bail!("this node is the move's source") };

        let check = || if session.is_ended.load(Ordering::Relaxed) { Err(io::Error::other(ENDED)) } else { Ok(()) };
        check()?;
        receiver.receive(input, &check).map_err(|error| explain_full(error.into(), &session.volume))?;
        if !is_last {
            return Ok(());
        }

        let mut sessions = self.sessions();
        ensure!(!session.is_ended.swap(true, Ordering::Relaxed), ENDED);
        sessions.remove(image);

        self.volumes.unmount(image)?;
        Ok(MoveRecord { id, state: MoveState::Received }.write(&self.volumes_dir, &record_name(image))?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use MoveState::{Finished, Held, Received, Receiving, Sending};

    #[test]
    fn only_the_recorded_move_deletes_an_image_and_never_the_current_one() {
        let mut deleting = Vec::new();
        for state in [Sending, Held, Receiving, Received, Finished] {
            for step in [Step::BeginSending, Step::BeginReceiving, Step::Hold, Step::Commit, Step::Abort] {
                let deletes = |id: &u64| matches!(decide(MoveRecord { id: 5, state }, *id, step), MoveEffect::Trash(_));
                deleting.extend((4..=6).filter(deletes).map(|id| (id, state, step)));
            }
        }

        assert_eq!(deleting, [(5, Held, Step::Commit), (5, Receiving, Step::Abort), (5, Received, Step::Abort)]);
    }
}
