//! A node's durable record of its part in the latest move of a volume.
//!
//! A former leader's request can arrive at any later time, so the record decides what each step may still do.

use serde::{Deserialize, Serialize};
use skiff_runtime::{durable, private};
use skiff_storage::volume_moves::Step;
use std::io;
use std::path::{Path, PathBuf};

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MoveRecord {
    pub id: u64,
    pub state: State,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum State {
    Sending,
    /// No pod may start on this copy.
    Held,
    Receiving,
    /// The volume's directory is the complete copy that this move has made.
    Received,
    #[default]
    Finished,
}

/// The effect of a step.
#[derive(Debug, PartialEq)]
pub enum Effect {
    Enter(State),
    /// Finishes, after moving this node's copy to the trash for this reason.
    Trash(&'static str),
    Ignore,
    Reject(&'static str),
}

impl MoveRecord {
    pub fn decide(self, id: u64, step: Step) -> Effect {
        use std::cmp::Ordering::{Equal, Greater, Less};

        match (id.cmp(&self.id), step, self.state) {
            (Less, Step::Commit | Step::Abort, _) => Effect::Ignore,
            (Equal, Step::Commit, State::Held) => Effect::Trash("moved"),
            (Equal, Step::Abort, State::Received) => Effect::Trash("move rolled back"),
            (_, Step::Commit | Step::Abort, _) => Effect::Enter(State::Finished),

            (Greater, Step::BeginSending, State::Held) => Effect::Reject("an earlier move was never finished"),
            (Greater, Step::BeginSending, _) | (Equal, Step::BeginSending, State::Sending) => {
                Effect::Enter(State::Sending)
            }
            (Greater, Step::BeginReceiving, _) | (Equal, Step::BeginReceiving, State::Receiving) => {
                Effect::Enter(State::Receiving)
            }
            (Equal, Step::Hold, State::Sending | State::Held) => Effect::Enter(State::Held),
            _ => Effect::Reject("the node is at another step, or has seen a later move"),
        }
    }

    pub fn read(volumes_dir: &Path, directory: &str) -> io::Result<MoveRecord> {
        let text = durable::read(&records_dir(volumes_dir).join(directory))?;
        Ok(text.as_deref().map(skiff_json::from_str).transpose()?.unwrap_or_default())
    }

    pub fn write(self, volumes_dir: &Path, directory: &str) -> io::Result<()> {
        let dir = records_dir(volumes_dir);
        private::dir(&dir)?;
        durable::write(&dir.join(directory), &skiff_json::to_vec(&self)?)?;
        std::fs::File::open(dir.join(".."))?.sync_all()
    }
}

fn records_dir(volumes_dir: &Path) -> PathBuf {
    volumes_dir.with_file_name("volume-moves")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_late_or_repeated_step_releases_or_trashes_the_wrong_copy() {
        let states = [State::Sending, State::Held, State::Receiving, State::Received, State::Finished];
        let steps = [Step::BeginSending, Step::BeginReceiving, Step::Hold, Step::Commit, Step::Abort];
        let mut trashing = Vec::new();

        for (state, step) in states.into_iter().flat_map(|state| steps.map(|step| (state, step))) {
            let [earlier, same, later] = [4, 5, 6].map(|id| MoveRecord { id: 5, state }.decide(id, step));
            assert!(matches!(earlier, Effect::Ignore | Effect::Reject(_)), "{state:?} {step:?}");
            assert!(!matches!(later, Effect::Trash(_) | Effect::Enter(State::Held)), "{state:?} {step:?}");

            match same {
                Effect::Trash(_) => trashing.push((state, step)),
                Effect::Enter(State::Finished) => assert!(matches!(step, Step::Commit | Step::Abort)),
                Effect::Enter(next) => assert!(next == state || (state, next) == (State::Sending, State::Held)),
                Effect::Ignore | Effect::Reject(_) => {}
            }
        }
        assert_eq!(trashing, [(State::Held, Step::Commit), (State::Received, Step::Abort)]);
    }
}
