//! Kinds that users define, served.
//!
//! ```text
//!   definitions in the store ─► Definitions: their kinds join the registry of this server   (definitions.rs, on every server)
//!                           └─► names accepted, conditions written                          (establish.rs, where the store is led)
//!                           └─► a deleted definition: its objects go first                   (cleanup.rs, there too)
//!   a definition that is another ─► watches of its objects end                              (served.rs, on every server)
//!   an object in another version than the one that is asked for                              (convert.rs, by whoever asks)
//! ```
//!
//! What a definition means is decided in [`skiff_api::custom`].

mod cleanup;
pub mod convert;
mod definitions;
mod establish;
mod served;

pub use definitions::Definitions;
pub use served::Served;

use crate::client::Client;
use cleanup::Ending;
use establish::{AGAIN_MAX, AGAIN_MIN, kind};
use skiff_api::custom::Definition;
use std::sync::Arc;

/// Says of each definition whether it is served, and ends those that are deleted, while this server leads the store.
pub async fn keep(client: Client, definitions: Definitions) {
    let mut leadership = client.state.store.store().leadership();
    let mut changes = definitions.changes();
    let (mut ending, mut again) = (Ending::default(), AGAIN_MIN);
    loop {
        let leading = leadership.borrow_and_update().clone();
        changes.mark_unchanged();
        let all = if leading.is_leader() { definitions.all() } else { Vec::new() };
        let client = client.fenced(leading.term);
        ending.follow(&client, leading.term, &definitions, &all);
        let is_done = judge(&client, &all).await;
        again = if is_done { AGAIN_MIN } else { (again * 2).min(AGAIN_MAX) };
        tokio::select! {
            changed = leadership.changed() => if changed.is_err() { return },
            Ok(()) = changes.changed() => again = AGAIN_MIN,
            () = tokio::time::sleep(again), if !is_done => {}
        }
    }
}

/// Says of every definition that stays whether it has its names; true when nothing is left to say.
async fn judge(client: &Client, all: &[Arc<Definition>]) -> bool {
    let mut is_done = true;
    for definition in all.iter().filter(|definition| !definition.is_being_deleted()) {
        if let Err(status) = establish::judge(client, definition, all).await {
            // Somebody else changed it meanwhile, or this server leads no longer: the next look tells.
            tracing::debug!(name = %definition.metadata.name, %status, "a custom resource definition has to wait");
            is_done = false;
        }
    }
    is_done
}
