//! The cluster's half of a removal after the drain: it waits until the machine is uninstalled, and deletes it.

use crate::losses::{self, Leaving};
use crate::observations::World;
use crate::procedures::{Effect, Refusal, Round, has_lasted};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use skiff_failover::suspicion::is_silent;
use skiff_reconcile::is_node_ready;
use skiff_routes::operations::{Request, State};
use skiff_view::Key;

/// Other operations wait meanwhile. A client whose uninstallation takes longer still requests the deletion.
const UNINSTALL_SECONDS_MAX: u64 = 120;
const DELETE_SECONDS_MAX: u64 = 30;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Departure {
    pub(crate) name: String,
    /// The machine no longer runs Skiff.
    pub(crate) is_gone: bool,
    /// Its node was Ready, so the end of that shows the uninstallation even if the client has gone too.
    was_ready: bool,
    pub(crate) since: Timestamp,
}

impl Departure {
    /// `None` for a request that removes no machine.
    pub(crate) fn of(request: &Request, now: Timestamp) -> Option<Departure> {
        match request {
            Request::Removal { drain, is_drainable, .. } => {
                Some(Departure { name: drain.node.clone(), is_gone: false, was_ready: *is_drainable, since: now })
            }
            Request::Deletion { name } => {
                Some(Departure { name: name.clone(), is_gone: true, was_ready: false, since: now })
            }
            _ => None,
        }
    }

    pub(crate) fn step(&mut self, world: World<'_>, round: &mut Round<'_>) -> State {
        let name = &self.name;
        let node = world.view.nodes.get(&Key::new("", name));
        let is_server = world.voter(name).is_some() || world.seen.learners.contains(name);

        // A server leaves the cluster as it is uninstalled.
        if !self.is_gone
            && self.was_ready
            && !is_server
            && node.is_none_or(|node| !is_node_ready(node) && is_silent(node))
        {
            self.is_gone = true;
            self.since = world.now;
        }
        if !self.is_gone && has_lasted(self.since, UNINSTALL_SECONDS_MAX, world.now) {
            return State::Failed(format!("{name} was not uninstalled; repeat the command"));
        }
        if !self.is_gone {
            return State::Waiting(format!("`skiff cluster remove` has yet to uninstall {name}"));
        }

        if !is_server && node.is_none_or(|node| node.metadata.deletion_timestamp.is_some()) {
            return State::Done;
        }
        if has_lasted(self.since, DELETE_SECONDS_MAX, world.now) {
            let reason = round.failure().unwrap_or_else(|| "its node registers again".into());
            return State::Failed(format!("cannot delete {name} from the cluster; repeat this command: {reason}"));
        }

        // The Node goes last, so that a repeated command still finds the machine.
        round.effects.push(if is_server {
            Effect::RemoveServer(name.clone())
        } else {
            Effect::DeleteNode(name.clone())
        });
        State::Waiting(format!("deleting {name} from the cluster"))
    }
}

/// The client has checked this too, but other work may have changed the cluster while the removal waited for its turn.
pub(crate) fn check(request: &Request, world: World<'_>) -> Result<(), Refusal> {
    let Request::Removal { drain, is_drainable, force: false } = request else { return Ok(()) };
    let machine = Leaving { name: &drain.node, is_drainable: *is_drainable, moves_volumes: drain.move_volumes };

    let found = match world.seen.holdings.get(&drain.node) {
        Some(Ok(holdings)) => losses::list(machine, &world.seen.voters, holdings, world.view, world.now),
        Some(Err(reason)) => vec![format!("cannot tell what only {} has; repeat the command: {reason}", drain.node)],
        None => vec![format!("cannot tell what only {} has; repeat the command", drain.node)],
    };
    if found.is_empty() { Ok(()) } else { Err(Refusal::Objection(losses::refusal(&found))) }
}
