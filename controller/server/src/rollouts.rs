//! The leader's task for workloads that opt in to rollbacks, or to a rollout when their configuration changes.
//!
//! It is not a controller, because the view holds neither the data of ConfigMaps and Secrets nor full pod statuses.

use crate::state::Leader;
use skiff_api::selector::LabelSelector;
use skiff_api::status::Status;
use skiff_api::{Kind, kinds, meta};
use skiff_apiserver::{Client, Select, UserInfo};
use skiff_daemon::tasks::{self, TaskResult};
use skiff_json::{Value, json};
use skiff_reconcile::deploy::{Goal, Monitor, Rollout, cause, reload, revision_resource, rollback};
use skiff_view::{Key, View};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_millis(500);
/// How long a finished rollout must stay ready. A container without a probe is ready until it crashes.
const PROBATION: Duration = Duration::from_secs(10);
/// How often a rollout is checked while its workload does not change.
const TRIAL_INTERVAL: Duration = Duration::from_secs(2);

/// One workload that has opted in.
#[derive(Default)]
struct Tracked {
    /// The resource versions of the workload and its sources at the last successful check.
    versions: Vec<String>,
    sources: BTreeSet<reload::Source>,
    trial: Option<Trial>,
}

/// A rollout that may still be rolled back.
struct Trial {
    template: Value,
    begun: Instant,
    checked: Instant,
    ready_since: Option<Instant>,
    monitor: Monitor,
}

/// The kind, key and resource version of each workload that has opted in.
fn opted_in(view: &View) -> BTreeMap<(&'static str, Key), String> {
    let all = (view.deployments.iter().map(|(key, object)| ("Deployment", key, &object.metadata)))
        .chain(view.stateful_sets.iter().map(|(key, object)| ("StatefulSet", key, &object.metadata)))
        .chain(view.daemon_sets.iter().map(|(key, object)| ("DaemonSet", key, &object.metadata)));

    all.filter_map(|(kind, key, metadata)| {
        let annotations = metadata.annotations.as_ref().filter(|_| metadata.deletion_timestamp.is_none())?;
        let is_set = |name: &str| annotations.get(name).is_some_and(|value| value == "true");
        (is_set(reload::ANNOTATION) || is_set(rollback::ANNOTATION))
            .then(|| ((kind, key.clone()), metadata.resource_version.clone().unwrap_or_default()))
    })
    .collect()
}

fn source_version(view: &View, namespace: &str, (kind, name): &reload::Source) -> String {
    let key = Key::new(namespace, name);
    let identity = match *kind {
        "Secret" => view.secrets.get(&key).map(|secret| &secret.identity),
        _ => view.config_maps.get(&key).map(|config_map| &config_map.identity),
    };
    identity.map(|identity| identity.resource_version.clone()).unwrap_or_default()
}

pub async fn run(Leader { leading, .. }: Leader) -> TaskResult {
    leading.wait_for_view().await?;
    let client = leading.api.client(UserInfo::apiserver()).with_manager("skiff-rollouts").fenced(leading.term);
    let mut revisions = leading.view.revision.clone();
    let mut tracked = BTreeMap::<_, Tracked>::new();

    loop {
        let workloads = opted_in(&leading.view.read());
        tracked.retain(|id, _| workloads.contains_key(id));

        for ((kind, key), version) in workloads {
            let state = tracked.entry((kind, key.clone())).or_default();
            let sources =
                state.sources.iter().map(|source| source_version(&leading.view.read(), &key.namespace, source));
            let versions: Vec<_> = sources.chain([version]).collect();
            let is_due = state.trial.as_ref().is_some_and(|trial| trial.checked.elapsed() >= TRIAL_INTERVAL);
            if versions == state.versions && !is_due {
                continue;
            }

            match state.check(&client, kind, &key).await {
                Ok(()) => state.versions = versions,
                // The workload has changed or is gone, which the next round sees.
                Err(status) if matches!(status.code(), 404 | 409) => {}
                Err(status) => tasks::report_item_error(&format!("{kind} {}/{}: {status}", key.namespace, key.name)),
            }
        }

        skiff_daemon::polling::next_round(INTERVAL).await;
        if tracked.is_empty() {
            revisions.changed().await?;
        }
    }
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
            sources.push((source.clone(), client.find(&kind, &key.namespace, &source.1).await?));
        }
        if let Some(next) = rollback::return_fields(&workload).or_else(|| reload::plan(&workload, &sources)) {
            return write(client, &kind, next).await;
        }

        match self.check_rollout(client, &workload).await? {
            Some(next) => write(&client.with_manager(rollback::FIELD_MANAGER), &kind, next).await,
            None => Ok(()),
        }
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
        let own = Select::labels(namespace, &selector.to_string());
        let revisions = list(client, "apps", resource, &own).await?;
        let rollout = Rollout { workload, revisions: &revisions, pods: &[], events: &[] };
        if !rollback::is_on_trial(rollout) {
            self.trial = None;
            return Ok(None);
        }

        let pods = list(client, "", "pods", &own).await?;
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
    let annotation = meta::annotation(&written, cause::ANNOTATION).unwrap_or_default();
    let Some(message) = cause::between(annotation, meta::generation(&workload), meta::generation(&written)) else {
        return Ok(());
    };

    let name = meta::name(&workload);
    let is_rollback = message.starts_with(cause::ROLLED_BACK);
    let (level, reason) = if is_rollback { ("Warning", "RolledBack") } else { ("Normal", "ConfigChanged") };
    tracing::info!(reason, "changed the pod template of {} {namespace}/{name}", kind.kind);

    let now = meta::format_time(jiff::Timestamp::now());
    let event = json!({
        "apiVersion": "v1", "kind": "Event",
        "metadata": {"generateName": format!("{}-", reason.to_lowercase()), "namespace": namespace},
        "involvedObject": {
            "apiVersion": "apps/v1", "kind": kind.kind, "namespace": namespace, "name": name, "uid": meta::uid(&workload),
        },
        "type": level, "reason": reason, "message": message, "source": {"component": "skiff-server"},
        "count": 1, "firstTimestamp": now, "lastTimestamp": now,
    });
    skiff_manager::write_event(client, event).await;
    Ok(())
}
