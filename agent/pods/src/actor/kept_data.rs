//! Keeps a pod's report of whether its kept layers hold data up to date.

use super::{Event, PodActor};
use crate::data::kept_layers::containers;
use crate::logging::spawn_step;
use crate::steps::data_watch;
use crate::storage::{kept_files, layer_data};
use skiff_compose_proto::kept_files::key_of;
use skiff_failover::pod_moves::MOVE;
use tokio_util::task::AbortOnDropHandle;

impl PodActor {
    /// Starts the watch again: for a new sandbox or container, and when a move begins or ends.
    pub(super) fn watch_data(&mut self) {
        self.data_watch = None;
        let Some(sandbox) = self.sandbox.clone() else { return };
        let root = kept_files::root(&sandbox);
        if key_of(&self.pod().metadata).is_none() || !root.is_symlink() {
            return;
        }

        let has_data = containers(&root).is_ok_and(|dirs| dirs.iter().any(|dir| layer_data::is_marked(dir)));
        self.observed.writes_data = Some(has_data);
        let is_moving = self.pod().metadata.annotations.as_ref().is_some_and(|all| all.contains_key(MOVE));
        let sender = self.sender.clone();

        self.data_watch = Some(AbortOnDropHandle::new(spawn_step(async move {
            data_watch::until_data(sandbox, is_moving).await;
            // The worker may have ended.
            drop(sender.send(Event::WroteData).await);
        })));
    }
}
