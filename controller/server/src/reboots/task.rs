//! The leader's task that advances the stored run. Without a run or a maintenance window, it has no timer.

use super::spreading::Spreading;
use super::stored;
use super::turn::Turn;
use super::unattended::Unattended;
use crate::ServerState;
use crate::state::Leader;
use anyhow::Result;
use skiff_apiserver::{Client, UserInfo};
use skiff_daemon::tasks::{self, TaskResult};
use skiff_routes::reboot::{Run, Step};
use std::time::Duration;

const RUN_INTERVAL: Duration = Duration::from_millis(300);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

struct Runner<'s> {
    server: &'s ServerState,
    client: Client,
    term: u64,
    turn: Option<Turn>,
    spreading: Option<Spreading>,
    unattended: Unattended,
}

pub(crate) async fn run(leader: Leader) -> TaskResult {
    let server = &*leader.server;
    let term = leader.leading.term;
    server.reboots.problem.send_replace(None);

    // By then a restore has stopped the run, and the window is known.
    server.is_ready.subscribe().wait_for(|is_ready| *is_ready).await?;
    leader.leading.wait_for_view().await?;

    let client = leader.leading.api.client(UserInfo::apiserver()).with_manager("skiff-server").fenced(term);
    let mut runner = Runner { server, client, term, turn: None, spreading: None, unattended: Unattended::default() };
    let mut window = server.reboots.window.subscribe();

    loop {
        let pause = tasks::report(runner.round().await).unwrap_or(Some(RETRY_INTERVAL));

        tokio::select! {
            () = server.reboots.changed.notified() => {}
            changed = window.changed() => changed?,
            () = tokio::time::sleep(pause.unwrap_or_default()), if pause.is_some() => {}
        }
    }
}

impl Runner<'_> {
    /// Returns the pause before the next round, or `None` if only a request or a setting can change anything.
    async fn round(&mut self) -> Result<Option<Duration>> {
        let server = self.server;
        let (latest, revision) = stored::read(server).await?;
        server.reboots.problem.send_replace(latest.as_ref().and_then(Run::problem));

        let latest = latest.unwrap_or(Run { is_over: true, ..Run::default() });
        if latest.is_over || latest.stop.is_some() {
            self.turn = None;
            self.spreading = None;
        }

        let next = if latest.stop.is_some() {
            return Ok(None);
        } else if latest.is_over {
            let due = self.unattended.due_run(server, latest.history.clone()).await;
            let Some(due) = due else { return Ok(self.unattended.pause(server)) };
            tracing::info!("starting to reboot the machines that need it, because the maintenance window is open");
            due
        } else {
            self.advance(latest.clone()).await?
        };

        // A resumed step gets its full time again.
        if next.stop.is_some() {
            self.turn = None;
        }
        // If a request has changed the run meanwhile, the next round decides again.
        if next != latest {
            stored::write(server, &next, revision, Some(self.term)).await?;
        }
        let has_progressed = next.machines != latest.machines || next.is_over || next.stop.is_some();
        Ok(Some(if has_progressed { Duration::ZERO } else { RUN_INTERVAL }))
    }

    async fn advance(&mut self, mut run: Run) -> Result<Run> {
        let server = self.server;

        if let Some(index) = run.current(&server.options.name) {
            let machine = &run.machines[index];
            self.turn.take_if(|turn| !turn.is_at(index, machine));
            let turn = self.turn.get_or_insert_with(|| Turn::new(index, machine));
            turn.advance(server, &self.client, &mut run).await?;
            return Ok(run);
        }

        let mut waiting = None;
        if run.cancel.is_none() && run.machines.iter().any(|machine| machine.step == Step::Done) {
            let view = server.view.read();
            let spreading = self.spreading.get_or_insert_with(|| Spreading::new(&view));
            waiting = spreading.advance(view, &self.client, Duration::from_secs(run.timeout_seconds)).await?;
            run.not_spread.clone_from(&spreading.failure);
        }

        // The next run may be stored before a round has seen this one's end.
        if waiting.is_none() {
            self.turn = None;
            self.spreading = None;
        }
        Ok(Run { is_over: waiting.is_none(), waiting: waiting.unwrap_or_default(), ..run })
    }
}
