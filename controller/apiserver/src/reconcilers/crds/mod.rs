//! The CRD controller. `establish` accepts names and writes conditions, and `cleanup` deletes the objects of a deleted
//! CRD.

mod cleanup;
mod establish;

use crate::client::Client;
use crate::components::custom::CrdCache;
use crate::context::tasks::report_round;
use cleanup::CrdFinalizers;
use establish::{BACKOFF_MAX, BACKOFF_MIN, kind};
use skiff_api::crd::definition::Definition;
use skiff_daemon::tasks::TaskResult;
use std::sync::Arc;

/// The CRD controller: establishes CRDs and finalizes deleted ones while this server is the leader.
pub async fn run(client: Client, definitions: CrdCache) -> TaskResult {
    let mut leadership = client.state.store.store().leadership();
    let mut changes = definitions.changes();
    let mut finalizers = CrdFinalizers::default();
    let mut backoff = BACKOFF_MIN;

    loop {
        let leader_state = leadership.borrow_and_update().clone();
        changes.mark_unchanged();
        let all_definitions = if leader_state.is_leader() { definitions.all() } else { Vec::new() };
        let client = client.fenced(leader_state.term);
        finalizers.sync(&client, leader_state.term, &definitions, &all_definitions);
        let is_done = establish_all(&client, &all_definitions).await;

        backoff = if is_done { BACKOFF_MIN } else { (backoff * 2).min(BACKOFF_MAX) };
        tokio::select! {
            changed = leadership.changed() => changed?,
            Ok(()) = changes.changed() => backoff = BACKOFF_MIN,
            () = tokio::time::sleep(backoff), if !is_done => {}
        }
    }
}

/// Updates the status of all CRDs that are not being deleted. Returns whether all updates succeeded.
async fn establish_all(client: &Client, all_definitions: &[Arc<Definition>]) -> bool {
    let mut result = Ok(());
    for definition in all_definitions.iter().filter(|definition| !definition.is_being_deleted()) {
        result = result.and(establish::update_status(client, definition, all_definitions).await);
    }
    report_round("updating the status of a CRD", result).is_some()
}
