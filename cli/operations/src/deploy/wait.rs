//! Waits for workloads, shows their progress, and stops when one of them cannot succeed.

use super::explain::explain;
use super::target::Target;
use crate::connection::{encode, query};
use anyhow::{Context as _, bail};
use skiff_base::escape::Escape as _;
use skiff_client::{Api, ApiConnection, ApiError};
use skiff_json::Value;
use skiff_reconcile::deploy::{Goal, Monitor, Problem, Rollout, cause, revision_resource};
use skiff_types::meta;
use std::collections::BTreeMap;
use std::io::Write as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Long enough to see a container without a probe crash at its start, or a changed ConfigMap start a rollout.
pub const SETTLE_TIME: Duration = Duration::from_secs(3);
const POLL_MIN: Duration = Duration::from_millis(10);
const POLL_MAX: Duration = Duration::from_millis(500);
/// Keeps a request line short.
const SELECTED_NAMES_MAX: usize = 50;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone)]
pub struct Waiter<'a> {
    pub api: &'a Api,
    /// A label selector that matches all the workloads and their pods. It may be empty.
    pub selector: String,
    /// A label of those objects whose value is their workload's name, if they have one.
    pub name_label: Option<&'static str>,
    pub timeout: Duration,
    /// How long all workloads must stay at their goals.
    pub settle_time: Duration,
    pub is_quiet: bool,
}

/// Whether a request may succeed later, as after a leader change.
pub fn is_transient(error: &anyhow::Error) -> bool {
    error.downcast_ref::<ApiError>().is_none_or(|error| matches!(error.code, 409 | 429 | 500..))
}

/// Reads each list once per round, over one connection.
#[derive(Default)]
struct Lists {
    connection: Option<ApiConnection>,
    round: BTreeMap<String, Arc<[Value]>>,
    /// Selects the objects of this round.
    query: String,
    /// Events are numerous, and a quick deploy does not need them.
    reads_events: bool,
}

impl Lists {
    async fn get(&mut self, api: &Api, path: String) -> anyhow::Result<Arc<[Value]>> {
        if !self.round.contains_key(&path) {
            let mut connection = match self.connection.take() {
                Some(connection) => connection,
                None => api.open_connection().await?,
            };
            let call = connection.call("GET", &path, "", bytes::Bytes::new());
            let mut list =
                tokio::time::timeout(REQUEST_TIMEOUT, call).await.context("the server does not respond")??;
            self.connection = Some(connection);
            let items = list["items"].as_array_mut().map(std::mem::take).unwrap_or_default();
            self.round.insert(path.clone(), items.into());
        }
        Ok(self.round[&path].clone())
    }

    /// For lists that only improve the diagnosis.
    async fn get_if_permitted(&mut self, api: &Api, path: String) -> anyhow::Result<Arc<[Value]>> {
        match self.get(api, path).await {
            Err(error) if error.downcast_ref::<ApiError>().is_some_and(|error| error.code == 403) => Ok(Arc::default()),
            result => result,
        }
    }
}

/// The last known state of one workload.
#[derive(Default)]
struct Progress {
    first_generation: Option<i64>,
    is_done: bool,
    summary: String,
    problems: Vec<Problem>,
    straggler: Option<Problem>,
    /// It was deleted or rolled back.
    aborted: Option<String>,
    monitor: Monitor,
}

impl Waiter<'_> {
    /// # Errors
    /// A workload has failed or the time is up. The message has the cause and the container's last log lines.
    pub async fn until(&self, goals: &[(Target, Goal)]) -> anyhow::Result<()> {
        let begun = Instant::now();
        let mut lists = Lists::default();
        let mut states: Vec<_> = goals.iter().map(|_| Progress::default()).collect();
        let mut done_since = None;

        loop {
            lists.round.clear();
            lists.reads_events = begun.elapsed() >= SETTLE_TIME;
            // What has started stays started.
            let tracked = goals.iter().zip(&mut states);
            let pending: Vec<_> =
                tracked.filter(|((_, goal), state)| !state.is_done || *goal != Goal::Started).collect();
            lists.query = self.query(pending.iter().map(|((target, _), _)| target.name.as_str()).collect());

            let round = async {
                for ((target, goal), state) in pending {
                    self.refresh(&mut lists, target, *goal, state).await?;
                }
                anyhow::Ok(())
            };
            match round.await {
                Err(error) if is_transient(&error) && begun.elapsed() < self.timeout => {
                    self.show(&format!("warning: cannot read the progress; retrying: {error:#}"));
                    tokio::time::sleep(POLL_MAX * 2).await;
                    continue;
                }
                result => result.context("reading the progress")?,
            }

            self.check(goals, &mut states, begun.elapsed()).await?;
            done_since = states.iter().all(|state| state.is_done).then(|| done_since.unwrap_or_else(Instant::now));
            if goals.is_empty() || done_since.is_some_and(|since| since.elapsed() >= self.settle_time) {
                return Ok(());
            }
            tokio::time::sleep((begun.elapsed() / 20).clamp(POLL_MIN, POLL_MAX)).await;
        }
    }

    fn query(&self, names: Vec<&str>) -> String {
        let label = self.name_label.filter(|_| names.len() <= SELECTED_NAMES_MAX);
        let named = label.map(|label| format!(",{label} in ({})", names.join(","))).unwrap_or_default();
        query(&[("labelSelector", &format!("{}{named}", self.selector))])
    }

    /// A closed stderr must not stop a rollback.
    pub(super) fn show(&self, line: &str) {
        if !self.is_quiet {
            let _ = writeln!(std::io::stderr(), "{}", line.printable());
        }
    }

    async fn refresh(
        &self,
        lists: &mut Lists,
        target: &Target,
        goal: Goal,
        state: &mut Progress,
    ) -> anyhow::Result<()> {
        let selected = lists.query.clone();
        let workloads = lists.get(self.api, format!("{}{selected}", target.collection())).await?;
        let Some(mut workload) = workloads.iter().find(|found| meta::name(found) == target.name).cloned() else {
            // A Job may be deleted as soon as it is complete.
            state.aborted = (!target.kind.is("Job") || !state.is_done).then(|| "deleted".into());
            return Ok(());
        };
        workload["kind"] = target.kind.built_in().unwrap_or_default().into();

        let scope = format!("v1/namespaces/{}", encode(&target.namespace));
        let revisions = match target.kind.built_in().and_then(revision_resource) {
            Some(plural) => lists.get_if_permitted(self.api, format!("/apis/apps/{scope}/{plural}{selected}")).await?,
            None => Arc::default(),
        };
        let pods = lists.get(self.api, format!("/api/{scope}/pods{selected}")).await?;
        let events_path = format!("/api/{scope}/events{}", query(&[("fieldSelector", "involvedObject.kind=Pod")]));
        let events = match state.straggler {
            Some(_) if lists.reads_events => lists.get_if_permitted(self.api, events_path).await?,
            _ => Arc::default(),
        };
        let rollout = Rollout { workload: &workload, revisions: &revisions, pods: &pods, events: &events };

        let generation = meta::generation(&workload);
        let annotation = cause::ANNOTATION.get(&workload).unwrap_or_default();
        let first_generation = *state.first_generation.get_or_insert(generation);
        let change = cause::between(annotation, first_generation, generation);
        state.aborted = change.filter(|text| cause::is_rollback(text)).map(String::from);
        if state.aborted.is_some() {
            return Ok(());
        }

        state.is_done = rollout.has_reached(goal);
        state.problems = if state.is_done { Vec::new() } else { rollout.problems() };
        state.straggler = state.problems.first().cloned().or_else(|| rollout.straggler());

        let summary = if state.is_done && goal == Goal::Started { "started".into() } else { rollout.summary() };
        if summary != state.summary {
            self.show(&format!("{}: {summary}", target.label));
            state.summary = summary;
        }
        Ok(())
    }

    async fn check(&self, goals: &[(Target, Goal)], states: &mut [Progress], elapsed: Duration) -> anyhow::Result<()> {
        let is_starting = |state: &Progress| !state.is_done && state.problems.iter().all(Problem::is_normal_at_start);
        let others_are_starting = states.iter().any(is_starting);

        let mut failures = Vec::new();
        for ((target, _), state) in goals.iter().zip(states) {
            let label = &target.label;
            let fatal = state.monitor.observe(state.problems.clone(), elapsed, others_are_starting);
            let headline = match (&state.aborted, &fatal) {
                (Some(reason), _) => format!("{label} was {reason}"),
                (_, Some(problem)) => format!("{label} failed: {problem}"),
                _ if !state.is_done && elapsed >= self.timeout => {
                    let cause = state.straggler.as_ref().map(|problem| format!("; {problem}")).unwrap_or_default();
                    format!("timed out waiting for {label}: {}{cause}", state.summary)
                }
                _ => continue,
            };
            failures.push(explain(self.api, target, headline, fatal.as_ref().or(state.straggler.as_ref())).await);
        }

        if !failures.is_empty() {
            bail!("{}", failures.join("\n"));
        }
        Ok(())
    }
}
