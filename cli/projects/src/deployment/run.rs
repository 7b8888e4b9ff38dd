//! Hands a plan to the leader and follows it, or carries it out in this process if the servers cannot.

use super::checked::Deployment;
use super::follow::{self, project_of, result_of};
use crate::volumes::migration;
use anyhow::Context as _;
use skiff_client::Error;
use skiff_client::polling::Poller;
use skiff_console::signals::{die_of, hung_up, interruption};
use skiff_deploy::cluster::objects::Objects;
use skiff_deploy::cluster::waiting::{Waiting, holder};
use skiff_deploy::execute::{Executor, Host};
use skiff_deploy::plan::{Plan, Progress, Rollout, Step};
use skiff_deploy::services::lifecycle;
use skiff_operations::timeout::within;
use skiff_routes::deploys::{CANCEL, SUBMISSION_BYTES_MAX, SUBMIT, Submission, Verdict};
use std::cell::Cell;
use std::time::Duration;
use tokio::sync::watch;

/// How long a request is retried, which covers a leader change.
const OUTAGE_MAX: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

struct Client;

impl Host for Client {}

impl Deployment<'_> {
    /// Prepares the nodes, and carries out the plan. Returns a line for each site that has served a request.
    pub async fn run(&self, plan: &Plan, rollout: Rollout, command: &str) -> anyhow::Result<Vec<String>> {
        self.rehearse(rollout).await.context("no service was changed")?;
        self.announce_pauses(plan);

        for service in &self.conversion.services {
            // It stops at once, so that it accepts no write that the copy lacks.
            if let Some(copied) = migration::copy_to_volumes(self.objects, &self.survey, service).await? {
                lifecycle::halt(self.objects, std::slice::from_ref(copied), None, self.waiting).await?;
            }
        }

        Box::pin(until_ended(self.objects, plan, command, self.waiting)).await
    }

    fn announce_pauses(&self, plan: &Plan) {
        let updates = plan.steps.iter().flat_map(Step::updates).filter(|_| !self.waiting.is_quiet);

        for update in updates.filter(|update| update.renews && update.pause.is_some()) {
            if self
                .conversion
                .services
                .iter()
                .any(|service| service.name == update.service && service.could_start_first)
            {
                eprintln!(
                    "note: {} stops before its new version starts, because it has data. If two containers may use that \
                     data at once, as with uploads but never with a database's files, give it `deploy: {{update_config: \
                     {{order: start-first}}}}`",
                    update.service
                );
            }
        }
    }
}

/// The first signal cancels the deploy, and a second one ends only this command.
pub async fn until_ended(
    objects: &Objects,
    plan: &Plan,
    command: &str,
    waiting: Waiting,
) -> anyhow::Result<Vec<String>> {
    let (cancel, cancellation) = watch::channel(None);
    let first_signal = Cell::new(None);
    let is_on_leader = Cell::new(false);

    let interrupt = interruption()?;
    // Without a handler, SIGHUP ends the command and leaves the deploy to the leader.
    let hangup = if plan.is_atomic { Some(hung_up()?) } else { None };
    let signals = async {
        tokio::select! {
            number = interrupt => first_signal.set(Some(number)),
            Some(()) = futures_util::future::OptionFuture::from(hangup) => {}
        }
        cancel.send_replace(Some("interrupted".to_owned()));

        let effect =
            if plan.is_atomic { "the deploy is rolled back" } else { "the deploy stops at the next safe point" };
        objects.reporter.notice(format!("interrupted: {effect}; interrupt again to leave now"));
        anyhow::Ok(interruption()?.await)
    };

    let deploy = async {
        let Some(id) = submit(objects, plan, command).await? else {
            let executor = Executor { objects, host: &Client, cancellation, is_quiet: waiting.is_quiet };
            return executor.run(plan, Progress::default()).await;
        };

        is_on_leader.set(true);
        tokio::select! {
            ending = follow::until_ended(objects, id, waiting.is_quiet) => ending,
            Err(error) = pass_on(objects, id, cancellation) => Err(error),
        }
    };

    let ending = tokio::select! {
        ending = deploy => ending?,
        number = signals => {
            let state = if is_on_leader.get() { follow::GOES_ON } else { "the deploy is unfinished; run the command again" };
            objects.reporter.notice(state.into());
            die_of(number?)
        }
    };

    match first_signal.get() {
        // A calling shell stops its script only if the command dies of the signal.
        Some(number) if !plan.is_atomic => {
            let is_complete = ending.verdict == Verdict::Succeeded;
            let state = if is_complete { "the deploy had already succeeded".into() } else { ending.lines.join("\n") };
            objects.reporter.notice(state);
            objects.unlock().await;
            die_of(number)
        }
        _ => result_of(ending),
    }
}

/// Returns the deploy's ID, or `None` if this process has to carry it out.
async fn submit(objects: &Objects, plan: &Plan, command: &str) -> anyhow::Result<Option<u64>> {
    objects.confirm_lock().await?;

    let lock = objects.held_lock().map(|lock| lock.id());
    let id = lock.unwrap_or_else(|| rand::random_range(1..=u64::from(u32::MAX)));
    let plan = skiff_json::to_string(plan)?;
    let submission = Submission { id, holder: holder(command), has_lock: lock.is_some(), plan };
    let stays_here = |reason: &dyn std::fmt::Display| {
        objects.reporter.warn(format!("this command carries out the deploy itself, so let it finish: {reason}"));
        Ok(None)
    };
    if skiff_json::to_vec(&submission)?.len() > SUBMISSION_BYTES_MAX {
        return stays_here(&"the plan is too large for the servers");
    }

    let route = SUBMIT.at(project_of(objects));
    let request = || within(REQUEST_TIMEOUT, objects.api.request(&route, &submission));
    match Poller::new(RETRY_INTERVAL, OUTAGE_MAX).retry(request, Error::is_transient).await {
        Ok(_) => {
            objects.hand_over_lock();
            Ok(Some(id))
        }
        // COMPAT(0.5): those servers carry out no deploys.
        Err(Error::Unsupported(_) | Error::NotFound(_)) => Ok(None),
        Err(error @ (Error::BadRequest(_) | Error::Forbidden(_))) => stays_here(&error),
        Err(error) => {
            // The servers may have stored it, and then it needs the lock.
            objects.hand_over_lock();
            Err(error).context("cannot tell whether the deploy has begun; see `skiff compose history --follow`")
        }
    }
}

/// Tells the leader of a cancellation.
async fn pass_on(objects: &Objects, id: u64, mut cancellation: watch::Receiver<Option<String>>) -> anyhow::Result<()> {
    cancellation.wait_for(Option::is_some).await?;

    let route = CANCEL.at(project_of(objects));
    let request = || within(REQUEST_TIMEOUT, objects.api.request(&route, &id));
    let sent = Poller::new(RETRY_INTERVAL, OUTAGE_MAX).retry(request, Error::is_transient).await;
    sent.map(drop).with_context(|| format!("cannot cancel it, so {}", follow::GOES_ON))
}
