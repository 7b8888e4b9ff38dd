//! Starts a run for the machines that need a reboot, while the maintenance window is open.

use super::window::Window;
use super::{plan, survey};
use crate::ServerState;
use crate::messaging::events;
use jiff::Timestamp;
use skiff_routes::reboot::{History, Run, Selection};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

const TIMEOUT_SECONDS: u64 = 15 * 60;
/// How often the nodes are queried while the window is open.
const OPEN_INTERVAL: Duration = Duration::from_secs(60);
/// A node that does not respond may only be connecting, so it is queried again before it is left out.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
const WARNING_ROUND: u32 = 5;
/// A timer does not count the time for which a machine is suspended.
const CLOSED_INTERVAL: Duration = Duration::from_secs(3600);

/// The current or next opening. `None` if the cluster has no window.
pub fn opening(server: &ServerState) -> Option<Range<Timestamp>> {
    let window = Window::parse(&server.reboots.window.borrow());
    let window = window.inspect_err(|error| tracing::warn!("ignoring the cluster's --reboot-window: {error}"));
    window.ok()??.opening(Timestamp::now())
}

pub fn is_open(server: &ServerState) -> bool {
    opening(server).is_some_and(|opening| opening.start <= Timestamp::now())
}

/// What a leader remembers about the current opening.
#[derive(Default)]
pub struct Unattended {
    /// In how many rounds each node was left out.
    left_out: BTreeMap<String, u32>,
}

impl Unattended {
    fn has_doubts(&self) -> bool {
        self.left_out.values().any(|rounds| *rounds < WARNING_ROUND)
    }

    /// The time until the next call of [`Unattended::due_run`].
    pub fn pause(&self, server: &ServerState) -> Option<Duration> {
        let while_open = if self.has_doubts() { RETRY_INTERVAL } else { OPEN_INTERVAL };

        let until_open = Duration::try_from(opening(server)?.start.duration_since(Timestamp::now()));
        Some(until_open.map_or(while_open, |pause| pause.min(CLOSED_INTERVAL)))
    }

    /// Selects a machine at most once in each opening, even if it needs a reboot again after every boot.
    pub async fn due_run(&mut self, server: &ServerState, mut history: History) -> Option<Run> {
        let before = std::mem::take(&mut self.left_out);
        let opening = opening(server).filter(|opening| opening.start <= Timestamp::now())?;
        if history.window_opened != opening.start {
            history.window_opened = opening.start;
            history.window_machines.clear();
        }

        let mut nodes = survey::node_names(&server.view.read());
        nodes.retain(|name| !history.window_machines.contains(name));
        let choice = plan::choose(&Selection::Window, survey::statuses(server, nodes).await);

        for (name, warning) in choice.rejected.into_iter().chain(choice.unknown) {
            let rounds = before.get(&name).map_or(1, |rounds| rounds + 1);
            if rounds == WARNING_ROUND {
                events::warn_about(server, &name, "RebootSkipped", &warning).await;
            }
            self.left_out.insert(name, rounds);
        }
        if choice.machines.is_empty() || self.has_doubts() {
            return None;
        }

        history.window_machines.extend(choice.machines.iter().map(|machine| machine.name.clone()));
        let run = plan::new_run(server, Selection::Window, choice.machines, history);
        Some(Run { timeout_seconds: TIMEOUT_SECONDS, ..run })
    }
}
