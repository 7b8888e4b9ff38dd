//! Has the machines switched to their staged binaries: by the leader if every binary involved can continue that, and
//! otherwise by the same steps in the client. COMPAT(0.4): those releases cannot.

use super::lock::UpgradeLock;
use super::machine::{CONCURRENT_REQUESTS, Machine};
use crate::maintenance::Session;
use crate::reporter::Reporter;
use anyhow::bail;
use futures_util::{StreamExt as _, stream};
use jiff::Timestamp;
use skiff_maintenance::procedures::{Effect, Procedure, Response, Results, Rollout, Round};
use skiff_routes::operations::{Request, State, UpgradeRequest};
use skiff_routes::upgrade::Action;
use skiff_view::View;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub async fn run(
    session: &Session<'_>,
    upgrade: UpgradeRequest,
    may_delegate: bool,
    lock: &UpgradeLock,
) -> anyhow::Result<()> {
    lock.check().await?;

    let delegated = if may_delegate { session.delegate(&Request::Upgrade(upgrade.clone())).await? } else { None };
    match delegated {
        Some(id) => session.follow(id, Some(0), Duration::from_secs(upgrade.timeout_seconds)).await,
        None => run_here(session, upgrade, lock).await,
    }
}

async fn run_here(session: &Session<'_>, upgrade: UpgradeRequest, lock: &UpgradeLock) -> anyhow::Result<()> {
    let mut procedure = Procedure::Upgrade(Box::new(Rollout::new(upgrade, Timestamp::now())));
    let mut reporter = Reporter::new(session.progress);
    let mut results = Results::default();
    let view = View::default();

    loop {
        let mut round = Round::new(&view, &results, Timestamp::now());
        let state = procedure.step(&mut round);
        reporter.print(&round.lines)?;
        match state {
            State::Done => return Ok(()),
            State::Failed(reason) => bail!(reason),
            State::Waiting(waiting) => reporter.wait(&waiting),
        }

        let mut calls = Vec::new();
        if round.effects.iter().any(|effect| matches!(effect, Effect::Call(_, Action::Try { .. } | Action::Clean))) {
            lock.check().await?;
        }
        for effect in round.effects {
            let Effect::Call(target, action) = effect else { continue };
            calls.push(async move {
                let result = Machine::of(session.api, &target).call(action.clone()).await;
                Response { target, action, result }
            });
        }

        if !calls.is_empty() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        results.responses = stream::iter(calls).buffered(CONCURRENT_REQUESTS).collect().await;
    }
}
