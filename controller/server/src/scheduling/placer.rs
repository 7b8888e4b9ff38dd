//! The scheduling loop as a synchronous state machine (`Placer`): it applies cluster changes, picks nodes for pods and
//! processes binding results. The [task](crate::scheduling) or a simulation drives it.

use skiff_api::kinds;
use skiff_api::status::Status;
use skiff_apiserver::{Client, DeleteOptions, PatchType, UserInfo};
use skiff_daemon::recorded::Durations;
use skiff_daemon::supervise;
use skiff_json::json;
use skiff_manager::LeaderContext;
use skiff_reconcile::EventNote;
use skiff_scheduler::{ClaimWrite, Decision, Scheduler};
use skiff_types::bug;
use skiff_view::{Change, Changes, Key, Resource};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tracing::Instrument as _;

static ALGORITHM: Durations =
    Durations::new("scheduler_scheduling_algorithm_duration_seconds", "Time to choose a node");
static ATTEMPTS: Durations =
    Durations::new("scheduler_scheduling_attempt_duration_seconds", "Time to write a decision");
static END_TO_END: Durations =
    Durations::new("scheduler_pod_scheduling_sli_duration_seconds", "Time from a pod's creation to its binding");

/// When pods reserve one ResourceClaim concurrently, one succeeds per attempt. The rest are rescheduled after this many
/// attempts.
const CLAIM_ATTEMPTS: usize = 32;

/// The scheduler of one term. It starts from the full view.
pub struct Placer {
    leading: LeaderContext,
    client: Client,
    scheduler: Scheduler,
    pending: PendingChanges,
    /// Pods whose claim releases are still being written.
    releasing: Vec<(Key, Weak<[ClaimWrite]>)>,
}

/// A scheduling decision to execute.
pub struct Placement {
    leading: LeaderContext,
    client: Client,
    claims: Arc<[ClaimWrite]>,
    pub decision: Decision,
}

/// The result of executing a decision.
#[derive(Debug)]
pub enum PlacementOutcome {
    Done,
    Rejected { pod: Key, uid: String, reason: String },
    StatusNotWritten { pod: Key, uid: String, reason: String },
}

impl Placer {
    pub fn new(leading: LeaderContext) -> Placer {
        let client = client(&leading);
        let pending = PendingChanges { needs_resync: true, ..PendingChanges::default() };
        Placer { leading, client, scheduler: Scheduler::default(), pending, releasing: Vec::new() }
    }

    /// Queues changes for the next call of `decide`.
    pub fn note(&mut self, changes: Changes) {
        match changes {
            Changes::Everything => self.pending.needs_resync |= !bug!("scheduler_misses_news"),
            Changes::These(changes) => self.pending.changes.push(changes),
        }
    }

    /// Schedules at most `limit` due pods. `elapsed` is the time since the term started. Only changed objects are
    /// reread from the view, or all of them if changes were missed.
    pub fn decide(&mut self, elapsed: Duration, limit: usize) -> Vec<Placement> {
        if self.leading.view.read().revision < self.leading.from_revision {
            return Vec::new();
        }

        let pending = std::mem::take(&mut self.pending);
        if pending.needs_resync {
            self.scheduler.reset(&self.leading.view.read());
        } else if !pending.changes.is_empty() {
            let view = self.leading.view.read();
            for changes in pending.changes.iter() {
                self.scheduler.update(&view, changes);
            }
        }

        let outside = self.leading.api.outside();
        let started_at = Instant::now();
        let decisions = self.scheduler.place(elapsed, limit, &mut || outside.random());
        // Pods are placed in batches, so each counts with the mean.
        let mean = started_at.elapsed().div_f64(decisions.len().max(1) as f64);
        for _ in &decisions {
            ALGORITHM.observe(&[], mean);
        }

        self.releasing.retain(|(_, writes)| writes.strong_count() > 0);
        decisions.into_iter().filter_map(|decision| self.placement(decision, elapsed)).collect()
    }

    fn placement(&mut self, decision: Decision, elapsed: Duration) -> Option<Placement> {
        let claims: Arc<[_]> = self.scheduler.claim_writes(&decision).into();
        let has_claims = |pod| self.leading.view.read().pods.get(pod).is_some_and(|pod| !pod.devices.is_empty());

        match &decision {
            Decision::Unschedulable { pod, .. } if !claims.is_empty() || has_claims(pod) => {
                self.releasing.push((pod.clone(), Arc::downgrade(&claims)))
            }
            // The older write could land last, leaving the pod bound without its devices or marked unschedulable.
            Decision::Bind { pod, uid, .. } if self.releasing.iter().any(|(other, _)| other == pod) => {
                self.scheduler.forget(pod, uid, elapsed);
                return None;
            }
            _ => {}
        }

        Some(Placement { leading: self.leading.clone(), client: self.client.clone(), claims, decision })
    }

    pub fn record_outcome(&mut self, outcome: PlacementOutcome, elapsed: Duration) {
        match outcome {
            PlacementOutcome::Done => {}
            PlacementOutcome::Rejected { .. } if bug!("refused_binding_forgotten") => {}
            PlacementOutcome::Rejected { pod, uid, reason } => {
                tracing::debug!(%pod, "binding failed, the pod will be retried: {reason}");
                self.scheduler.forget(&pod, &uid, elapsed);
            }
            PlacementOutcome::StatusNotWritten { pod, uid, reason } => {
                tracing::debug!(%pod, "could not update the unschedulable pod's status, will retry: {reason}");
                self.scheduler.report_failed(&pod, &uid);
            }
        }
    }

    /// Returns when a pod next becomes due without any change, relative to the term's start.
    pub fn next_due(&self) -> Option<Duration> {
        self.scheduler.next_due()
    }
}

pub fn metrics() -> String {
    [&ALGORITHM, &ATTEMPTS, &END_TO_END].map(Durations::render).concat()
}

/// Returns the scheduler's API client, whose writes are fenced to this term.
fn client(leading: &LeaderContext) -> Client {
    let user = UserInfo::system("system:kube-scheduler");
    let term = if bug!("bindings_of_any_term") { 0 } else { leading.term };
    leading.api.client(user).with_manager("kube-scheduler").fenced(term)
}

/// Changes that were received but not yet applied.
#[derive(Default)]
struct PendingChanges {
    changes: Vec<Arc<[Change]>>,
    /// Changes were missed, or the view was rebuilt.
    needs_resync: bool,
}

impl Placement {
    /// Wraps a decision for `leading` to write.
    pub fn new(leading: LeaderContext, decision: Decision) -> Placement {
        Placement { client: client(&leading), leading, claims: Arc::new([]), decision }
    }

    /// Writes the decision.
    pub async fn execute(self) -> PlacementOutcome {
        let Placement { leading, client, claims, decision } = self;
        let (Decision::Bind { pod, uid, .. }
        | Decision::Preempt { pod, uid, .. }
        | Decision::Unschedulable { pod, uid, .. }
        | Decision::Failed { pod, uid, .. }) = &decision;
        let pod = pod.clone();
        let uid = uid.clone();
        let started_at = Instant::now();
        let created = leading.view.read().pods.get(&pod).and_then(|pod| pod.created);
        let writing = write(&leading, &client, &decision, &claims).instrument(tracing::debug_span!("schedule", %pod));
        let outcome = supervise::catch_panic_async("scheduler", &pod, writing).await;
        if let Ok(written) = &outcome {
            skiff_manager::report_write(&pod, written.as_ref().err());
        }

        let result = match (&outcome, &decision) {
            (Ok(Ok(())), Decision::Bind { .. }) => "scheduled",
            (Ok(Ok(())), Decision::Preempt { .. } | Decision::Unschedulable { .. }) => "unschedulable",
            _ => "error",
        };
        ATTEMPTS.observe(&[("profile", "default-scheduler"), ("result", result)], started_at.elapsed());
        if let Some(created) = created.filter(|_| result == "scheduled") {
            END_TO_END.observe(&[], leading.api.outside().now().duration_since(created).unsigned_abs());
        }
        let reason = match outcome {
            Ok(Ok(())) => return PlacementOutcome::Done,
            Ok(Err(status)) => status.message,
            Err(panicked) => panicked.0,
        };
        match decision {
            Decision::Bind { .. } | Decision::Preempt { .. } => PlacementOutcome::Rejected { pod, uid, reason },
            Decision::Unschedulable { .. } | Decision::Failed { .. } => {
                PlacementOutcome::StatusNotWritten { pod, uid, reason }
            }
        }
    }
}

fn note(pod: &Key, uid: &str, is_warning: bool, reason: &'static str, message: String) -> EventNote {
    EventNote {
        resource: Resource::new("", "v1", "pods"),
        kind: "Pod".into(),
        key: pod.clone(),
        uid: uid.to_owned(),
        warning: is_warning,
        reason,
        message,
    }
}

/// Marks a pod unschedulable. `node` is its nominated node, if any.
async fn mark_unschedulable(
    leading: &LeaderContext,
    client: &Client,
    (pod, uid): (&Key, &str),
    message: &str,
    node: Option<&str>,
) -> Result<(), Status> {
    let pods = kinds::by_resource("", "v1", "pods").ok_or_else(|| Status::internal_error("no pods"))?;
    let generation = leading.view.read().pods.get(pod).and_then(|pod| pod.generation);
    let condition = json!({"type": "PodScheduled", "observedGeneration": generation, "status": "False", "reason": "Unschedulable", "message": message,
        "lastProbeTime": null, "lastTransitionTime": skiff_types::meta::format_time(leading.api.outside().now())});
    // Null clears an earlier nomination.
    let patch = json!({"metadata": {"uid": uid}, "status": {"conditions": [condition], "nominatedNodeName": node}});
    client.patch(&pods, &pod.namespace, &pod.name, "status", PatchType::Strategic, &patch).await.map(drop)
}

/// Preempts a pod: sets its DisruptionTarget condition, then deletes it. A missing pod is not an error.
async fn preempt(
    leading: &LeaderContext,
    client: &Client,
    (pod, uid): (&Key, &str),
    preemptor_uid: &str,
    node: &str,
) -> Result<(), Status> {
    let pods = kinds::by_resource("", "v1", "pods").ok_or_else(|| Status::internal_error("no pods"))?;

    let condition = json!({"type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler",
        "message": "default-scheduler: preempting to accommodate a higher priority pod",
        "lastTransitionTime": skiff_types::meta::format_time(leading.api.outside().now())});
    let patch = json!({"metadata": {"uid": uid}, "status": {"conditions": [condition]}});
    let patched = client.patch(&pods, &pod.namespace, &pod.name, "status", PatchType::Strategic, &patch).await;

    let options = DeleteOptions { uid: Some(uid.to_owned()), ..DeleteOptions::default() };
    let deleted = match patched {
        Ok(_) => client.delete(&pods, &pod.namespace, &pod.name, &options).await,
        rejected => rejected,
    };

    match deleted {
        Err(status) if matches!(status.reason.as_str(), "NotFound" | "Conflict") => Ok(()),
        Err(status) => Err(status),
        Ok(_) => {
            let message = format!("Preempted by pod {preemptor_uid} on node {node}");
            leading.events.record(client, &note(pod, uid, false, "Preempted", message), "default-scheduler").await;
            Ok(())
        }
    }
}

/// Reserves or releases a pod's ResourceClaims.
async fn write_claims(client: &Client, (pod, uid): (&Key, &str), claims: &[ClaimWrite]) -> Result<(), Status> {
    let pods = kinds::by_resource("", "v1", "pods").ok_or_else(|| Status::internal_error("no pods"))?;
    let kind = kinds::by_resource("resource.k8s.io", "v1", "resourceclaims")
        .ok_or_else(|| Status::internal_error("no claims"))?;

    // A binding whose response was lost may still have been written.
    let stored = client.get(&pods, &pod.namespace, &pod.name).await?;
    if !skiff_types::meta::str_at(&stored, &["spec", "nodeName"]).is_empty() {
        return Ok(());
    }

    for write in claims {
        let Key { namespace, name } = &*write.claim.key;
        for attempt in 1.. {
            let claim = client.get(&kind, namespace, name).await?;
            let Some((subresource, patch)) = write.patch(&claim, &pod.name, uid).map_err(Status::internal_error)?
            else {
                break;
            };
            match client.patch(&kind, namespace, name, subresource, PatchType::Merge, &patch).await {
                Err(status) if status.reason == "Conflict" && attempt < CLAIM_ATTEMPTS => {}
                Err(status) => return Err(status),
                Ok(_) => break,
            }
        }
    }
    Ok(())
}

async fn write(
    leading: &LeaderContext,
    client: &Client,
    decision: &Decision,
    claims: &[ClaimWrite],
) -> Result<(), Status> {
    let note = match decision {
        Decision::Bind { pod, uid, node } => {
            if !claims.is_empty()
                && let Err(status) = Box::pin(write_claims(client, (pod, uid), claims)).await
            {
                let message = format!("reserving its devices: {}", status.message);
                leading
                    .events
                    .record(client, &note(pod, uid, true, "FailedScheduling", message), "default-scheduler")
                    .await;
                return Err(status);
            }
            if let Err(status) = client.bind(&pod.namespace, &pod.name, uid, node).await {
                // A pod that was deleted meanwhile needs no explanation.
                if skiff_manager::is_rejection(&status) && status.code != 404 {
                    let message = format!("Binding rejected: {}", status.message);
                    let note = note(pod, uid, true, "FailedScheduling", message);
                    leading.events.record(client, &note, "default-scheduler").await;
                }
                return Err(status);
            }

            let message = format!("Successfully assigned {}/{} to {node}", pod.namespace, pod.name);
            note(pod, uid, false, "Scheduled", message)
        }
        Decision::Failed { pod, uid, message } => note(pod, uid, true, "FailedScheduling", message.clone()),
        Decision::Preempt { pod, uid, node, victims, message } => {
            mark_unschedulable(leading, client, (pod, uid), message, Some(node)).await?;
            for (victim, victim_uid) in victims {
                preempt(leading, client, (victim, victim_uid), uid, node).await?;
            }
            note(pod, uid, true, "FailedScheduling", message.clone())
        }
        Decision::Unschedulable { pod, uid, message } => {
            mark_unschedulable(leading, client, (pod, uid), message, None).await?;
            if !claims.is_empty() {
                Box::pin(write_claims(client, (pod, uid), claims)).await?;
            }
            note(pod, uid, true, "FailedScheduling", message.clone())
        }
    };
    leading.events.record(client, &note, "default-scheduler").await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_apiserver::node::NoNodes;
    use skiff_apiserver::{ApiServer, Config, TokenSigner};
    use skiff_json::Value;

    /// Creates a leader whose cluster has the pods `urgent` and `victim`, and returns their UIDs.
    async fn leader() -> (LeaderContext, [String; 2]) {
        let config = Config::new(Arc::new(TokenSigner::generate("https://kubernetes.default.svc")));
        let api = ApiServer::new(config, skiff_store::Store::in_memory().await, Arc::new(NoNodes)).unwrap();
        api.ready().await;

        let create = async |resource, object| {
            let kind = kinds::by_resource("", "v1", resource).unwrap();
            let created = api.client(UserInfo::apiserver()).create(&kind, "default", object).await.unwrap();
            created["metadata"]["uid"].as_str().unwrap().to_owned()
        };

        let pod = |name, node| {
            let spec =
                json!({"nodeName": node, "serviceAccountName": "a", "containers": [{"name": "c", "image": "i"}]});
            json!({"metadata": {"name": name}, "spec": spec})
        };

        create("serviceaccounts", json!({"metadata": {"name": "a"}})).await;
        let uids = [create("pods", pod("urgent", "")).await, create("pods", pod("victim", "n1")).await];
        let (view, _, changes) = skiff_view::SharedView::new();
        let pod_ranges = vec![skiff_reconcile::PodRange::of([10, 42, 0, 0], 16)];
        let settings = skiff_reconcile::Settings {
            ca: "".into(),
            eviction_grace_ms: 0,
            stateful_failover: Default::default(),
            event_ttl_seconds: 60,
            balancer_pool: Vec::new(),
            virtual_ip: None,
            pod_ranges,
        };
        let term = api.store().leadership().borrow().term;
        let liveness = tokio::sync::watch::channel(Arc::default()).1;

        (
            LeaderContext {
                api,
                term,
                from_revision: 0,
                view,
                changes,
                liveness,
                settings: settings.into(),
                reached: Arc::new(|_| true),
                events: Arc::default(),
            },
            uids,
        )
    }

    #[tokio::test]
    async fn decisions_write_expected_objects() {
        let (context, [urgent, victim]) = leader().await;
        let check = async |decision: Decision, outcome: &str, (pod, field): (&str, &str), expected: Value| {
            let case = format!("{decision:?}");
            let actual = format!("{:?}", Placement::new(context.clone(), decision).execute().await);
            assert!(actual.starts_with(outcome), "{case}: {actual}");
            let pods = kinds::by_resource("", "v1", "pods").unwrap();
            let pod = client(&context).find(&pods, "default", pod).await.unwrap().unwrap();
            assert_eq!(pod.pointer(field).unwrap_or(&Value::Null), &expected, "{case}");
        };

        let pod = || Key::new("default", "urgent");
        let bind = |uid: &str, node: &str| Decision::Bind { pod: pod(), uid: uid.into(), node: node.into() };
        let wait = |uid: &str| Decision::Unschedulable { pod: pod(), uid: uid.into(), message: "full".into() };

        let preempt = |name: &str, uid: &str| {
            let victims = vec![(Key::new("default", name), uid.into())];
            Decision::Preempt { pod: pod(), uid: urgent.clone(), node: "n1".into(), victims, message: "full".into() }
        };

        let reason = ("urgent", "/status/conditions/0/message");
        let nominated = ("urgent", "/status/nominatedNodeName");
        let node = ("urgent", "/spec/nodeName");
        let grace = ("victim", "/metadata/deletionGracePeriodSeconds");

        check(wait("of a namesake"), "StatusNotWritten", reason, Value::Null).await;
        check(wait(&urgent), "Done", reason, json!("full")).await;
        check(preempt("gone", "u"), "Done", nominated, json!("n1")).await;
        check(wait(&urgent), "Done", nominated, Value::Null).await;

        // If the victim was replaced, the new pod with the same name must survive.
        check(preempt("victim", "of a namesake"), "", grace, Value::Null).await;
        check(preempt("victim", &victim), "Done", grace, json!(30)).await;
        check(bind("of a namesake", "n2"), "Rejected", node, Value::Null).await;
        check(bind(&urgent, "n1"), "Done", node, json!("n1")).await;
        check(bind(&urgent, "n2"), "Rejected", node, json!("n1")).await;
    }
}
