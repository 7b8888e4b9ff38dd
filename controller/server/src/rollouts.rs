//! The leader's task for workloads that opt in to rollbacks, or to a rollout when their configuration changes.
//!
//! It is not a controller, because the view holds neither the data of ConfigMaps and Secrets nor full pod statuses.
//!
//! A tenant decides what a check costs. So each namespace has its own rounds, which run beside those of the others, and
//! pauses after each in proportion to its cost.

mod helm;
#[cfg(test)]
mod tests;

use helm::ReleaseWatch;
use skiff_api::status::Status;
use skiff_api::{Kind, kinds};
use skiff_apiserver::{Client, Select, UserInfo};
use skiff_daemon::supervise::catch_panic_async;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_json::{Value, json};
use skiff_manager::LeaderContext;
use skiff_objects::rollback::Rollback;
use skiff_objects::selector::LabelSelector;
use skiff_reconcile::EventNote;
use skiff_reconcile::deploy::{Goal, Monitor, Rollout, cause, reload, revision_resource, rollback};
use skiff_types::meta;
use skiff_view::{Key, Resource, View};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const INTERVAL: Duration = Duration::from_millis(500);
/// How long a finished rollout must stay ready. A container without a probe is ready until it crashes.
const PROBATION: Duration = Duration::from_secs(10);
/// How often a rollout is checked while its workload does not change.
const TRIAL_INTERVAL: Duration = Duration::from_secs(2);
/// The delay after a failed check doubles from [`INTERVAL`] up to this.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);
/// A namespace pauses this many times as long as its round took, up to a limit.
const PAUSE_PER_WORK: u32 = 4;
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Values by the kind and key of a workload.
type ByWorkload<T> = BTreeMap<(&'static str, Key), T>;

/// One workload that has opted in.
#[derive(Default)]
struct Tracked {
    /// The resource versions of the workload and its sources when its last check was due.
    versions: Vec<String>,
    is_due: bool,
    sources: BTreeSet<reload::Source>,
    trial: Option<Trial>,
    /// Set while a workload of Helm keeps a failed template.
    release: Option<ReleaseWatch>,
    /// When the last check failed, and the delay before the next.
    retry: Option<(Instant, Duration)>,
}

/// A rollout that may still be rolled back.
struct Trial {
    template: Value,
    begun: Instant,
    checked: Instant,
    ready_since: Option<Instant>,
    monitor: Monitor,
}

/// The resource version of each workload that has opted in, by namespace.
fn opted_in(view: &View) -> BTreeMap<String, ByWorkload<String>> {
    let workloads = (view.deployments.iter().map(|(key, object)| ("Deployment", key, &object.metadata)))
        .chain(view.stateful_sets.iter().map(|(key, object)| ("StatefulSet", key, &object.metadata)))
        .chain(view.daemon_sets.iter().map(|(key, object)| ("DaemonSet", key, &object.metadata)));

    let mut found = BTreeMap::<_, ByWorkload<_>>::new();
    for (kind, key, metadata) in workloads.filter(|(_, _, metadata)| metadata.deletion_timestamp.is_none()) {
        let is_set = |name: &str| {
            metadata
                .annotations
                .as_ref()
                .and_then(|annotations| annotations.get(name))
                .is_some_and(|value| value == "true")
        };
        if is_set(reload::ANNOTATION) || is_set(rollback::ANNOTATION) {
            let version = metadata.resource_version.clone().unwrap_or_default();
            found.entry(key.namespace.clone()).or_default().insert((kind, key.clone()), version);
        }
    }
    found
}

fn source_version(view: &View, namespace: &str, (kind, name): &reload::Source) -> String {
    let key = Key::new(namespace, name);
    let identity = match *kind {
        "Secret" => view.secrets.get(&key).map(|secret| &secret.identity),
        _ => view.config_maps.get(&key).map(|config_map| &config_map.identity),
    };
    identity.map(|identity| identity.resource_version.clone()).unwrap_or_default()
}

pub async fn run(leading: LeaderContext) -> TaskResult {
    leading.wait_for_view().await?;
    let mut revisions = leading.view.revision.clone();
    // A namespace has `None` during its round.
    let mut namespaces = BTreeMap::<String, Option<ByWorkload<Tracked>>>::new();
    let mut rounds = JoinSet::new();

    loop {
        while let Some(finished) = rounds.try_join_next() {
            let (namespace, tracked) = finished?;
            namespaces.insert(namespace, Some(tracked));
        }

        let workloads = opted_in(&leading.view.read());
        namespaces.retain(|namespace, tracked| tracked.is_none() || workloads.contains_key(namespace));
        for (namespace, workloads) in workloads {
            let idle = namespaces.entry(namespace.clone()).or_insert_with(|| Some(ByWorkload::new()));
            if let Some(tracked) = idle.take_if(|tracked| mark_due(tracked, workloads, &leading.view.read())) {
                let leading = leading.clone();
                rounds.spawn(tasks::inherit(async move { (namespace, round(&leading, tracked).await) }));
            }
        }

        skiff_daemon::polling::next_round(INTERVAL).await;
        if namespaces.is_empty() {
            revisions.changed().await?;
        }
    }
}

/// Updates the workloads of a namespace, and returns whether any needs a check.
fn mark_due(tracked: &mut ByWorkload<Tracked>, workloads: ByWorkload<String>, view: &View) -> bool {
    tracked.retain(|id, _| workloads.contains_key(id));

    for ((kind, key), version) in workloads {
        let state = tracked.entry((kind, key.clone())).or_default();
        let sources = state.sources.iter().map(|source| source_version(view, &key.namespace, source));
        let versions: Vec<_> = sources.chain([version]).collect();
        let timer = state.retry.or(state.trial.as_ref().map(|trial| (trial.checked, TRIAL_INTERVAL)));

        state.is_due = versions != state.versions || timer.is_some_and(|(since, delay)| since.elapsed() >= delay);
        state.versions = versions;

        if let Some(release) = &mut state.release {
            release.observe(view, &key.namespace);
            state.is_due |= release.is_retry_due() && state.retry.is_none();
        }
    }
    tracked.values().any(|state| state.is_due)
}

/// Checks the due workloads of one namespace.
async fn round(leading: &LeaderContext, mut tracked: ByWorkload<Tracked>) -> ByWorkload<Tracked> {
    let client = leading.api.client(UserInfo::apiserver()).with_manager("skiff-rollouts").fenced(leading.term);
    let begun = Instant::now();

    for ((kind, key), state) in tracked.iter_mut().filter(|(_, state)| state.is_due) {
        let checked = catch_panic_async("rollouts", key, state.check(&client, kind, key)).await;
        let failure = checked.unwrap_or_else(|panic| Err(Status::internal_error(panic.0))).err();
        skiff_manager::report_write(&format!("{kind} {key}"), failure.as_ref());

        let delay = state.retry.map_or(INTERVAL, |(_, delay)| (delay * 2).min(RETRY_DELAY_MAX));
        state.retry = failure.is_some().then(|| (Instant::now(), delay));
        if let Some(status) = failure.filter(|status| skiff_manager::is_rejection(status) && status.code != 404) {
            report_rejection(leading, &client, (kind, key), &status).await;
        }
    }

    tokio::time::sleep((begun.elapsed() * PAUSE_PER_WORK).min(PAUSE_MAX)).await;
    tracked
}

async fn report_rejection(
    leading: &LeaderContext,
    client: &Client,
    (kind, key): (&'static str, &Key),
    rejection: &Status,
) {
    let resource = Resource::new("apps", "v1", &format!("{}s", kind.to_lowercase()));
    let Some(uid) = leading.view.read().identity_at(&resource, key).map(|workload| workload.uid.clone()) else {
        return;
    };

    let message = format!("Skiff cannot roll this workload or roll it back until its update is accepted: {rejection}");
    let note = EventNote {
        resource,
        kind: kind.into(),
        key: key.clone(),
        uid,
        warning: true,
        reason: "FailedUpdate",
        message,
    };
    leading.events.record(client, &note, "skiff-server").await;
}

async fn list(client: &Client, group: &str, plural: &str, select: &Select) -> Result<Vec<Value>, Status> {
    let kind = kinds::by_resource(group, "v1", plural).ok_or_else(Status::no_such_resource)?;
    Ok(client.list(&kind, select).await?.items)
}

impl Tracked {
    /// Makes at most one write, on the condition that the workload is unchanged.
    async fn check(&mut self, client: &Client, kind: &str, key: &Key) -> Result<(), Status> {
        let kind = kinds::by_kind("apps", "v1", kind).ok_or_else(Status::no_such_resource)?;
        let workload = client.get(&kind, &key.namespace, &key.name).await?;

        self.sources = reload::sources(&workload);
        let mut sources = Vec::new();
        for source in &self.sources {
            let kind = kinds::by_kind("", "v1", source.0).ok_or_else(Status::no_such_resource)?;
            let object = client.find(&kind, &key.namespace, &source.1).await?;
            sources.push((source.clone(), object.map(|object| reload::content_hash(source.0, &object))));
            tokio::task::yield_now().await;
        }
        if let Some(next) = rollback::return_fields(&workload).or_else(|| reload::plan(&workload, &sources)) {
            return write(client, &kind, next).await;
        }

        let release = rollback::failed_helm_release(&workload);
        self.release = release.map(|name| self.release.take().unwrap_or_else(|| ReleaseWatch::new(name)));
        if self.release.as_ref().is_some_and(ReleaseWatch::is_retry_due) {
            return write(client, &kind, rollback::retry(&workload)).await;
        }

        let Some(next) = self.check_rollout(client, &workload).await? else { return Ok(()) };
        let decision = Rollback::of(&next);
        write(&client.with_manager(rollback::FIELD_MANAGER), &kind, next).await?;

        if let Some(decision) = decision.filter(|decision| decision.keeps_template) {
            report_cause(client, &kind, &workload, &decision.message).await;
        }
        Ok(())
    }

    /// Returns the workload with its rollout accepted or rolled back, once that is decided.
    async fn check_rollout(&mut self, client: &Client, workload: &Value) -> Result<Option<Value>, Status> {
        let is_enabled = meta::annotation(workload, rollback::ANNOTATION) == Some("true");
        let Some(resource) = revision_resource(meta::kind(workload)).filter(|_| is_enabled) else {
            self.trial = None;
            return Ok(None);
        };

        let namespace = meta::namespace(workload);
        let selector = LabelSelector::from_json(&workload["spec"]["selector"]);
        let selector = selector.map_err(|error| Status::bad_request(error.to_string()))?;
        let selection = Select::labels(namespace, &selector.to_string());
        let revisions = list(client, "apps", resource, &selection).await?;
        let rollout = Rollout { workload, revisions: &revisions, pods: &[], events: &[] };
        if !rollback::is_on_trial(rollout) {
            self.trial = None;
            return Ok(None);
        }

        let pods = list(client, "", "pods", &selection).await?;
        let of_pods = Select { namespace: namespace.into(), ..Select::fields("involvedObject.kind=Pod") };
        let events = list(client, "", "events", &of_pods).await?;
        let rollout = Rollout { pods: &pods, events: &events, ..rollout };

        let now = Instant::now();
        let template = workload["spec"]["template"].clone();
        self.trial.take_if(|trial| trial.template != template);
        let new = Trial { template, begun: now, checked: now, ready_since: None, monitor: Monitor::default() };
        let trial = self.trial.get_or_insert(new);
        trial.checked = now;
        trial.ready_since = rollout.has_reached(Goal::Ready).then(|| trial.ready_since.unwrap_or(now));

        let failure = trial.monitor.observe(rollout.problems(), now - trial.begun, false);
        Ok(match trial.ready_since {
            Some(since) => rollback::accept(rollout).filter(|_| now - since >= PROBATION),
            None => failure.and_then(|problem| rollback::plan(rollout, &problem, jiff::Timestamp::now())),
        })
    }
}

/// Updates a workload, and reports the cause if that starts a rollout.
async fn write(client: &Client, kind: &Kind, workload: Value) -> Result<(), Status> {
    let namespace = meta::namespace(&workload);
    let written = client.update(kind, namespace, workload.clone()).await?;
    let annotation = cause::ANNOTATION.get(&written).unwrap_or_default();
    if let Some(message) = cause::between(annotation, meta::generation(&workload), meta::generation(&written)) {
        report_cause(client, kind, &workload, message).await;
    }
    Ok(())
}

async fn report_cause(client: &Client, kind: &Kind, workload: &Value, message: &str) {
    let namespace = meta::namespace(workload);
    let name = meta::name(workload);
    let is_rollback = cause::is_rollback(message);
    let (level, reason) = if is_rollback { ("Warning", "RolledBack") } else { ("Normal", "ConfigChanged") };
    tracing::info!(reason, "started a rollout of {} {namespace}/{name}", kind.kind);

    let now = meta::format_time(jiff::Timestamp::now());
    let event = json!({
        "apiVersion": "v1", "kind": "Event",
        "metadata": {"generateName": format!("{}-", reason.to_lowercase()), "namespace": namespace},
        "involvedObject": {
            "apiVersion": "apps/v1", "kind": kind.kind, "namespace": namespace, "name": name, "uid": meta::uid(workload),
        },
        "type": level, "reason": reason, "message": message, "source": {"component": "skiff-server"},
        "count": 1, "firstTimestamp": now, "lastTimestamp": now,
    });
    skiff_manager::write_event(client, event).await;
}
