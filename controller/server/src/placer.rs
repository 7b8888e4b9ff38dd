//! The scheduler of one term at one moment, without waiting: it takes in news, decides, and learns what became of its decisions. Who waits for the moments
//! is the [task](super::scheduling), or a simulation.

use serde_json::json;
use skiff_api::status::Status;
use skiff_api::{bug, kinds};
use skiff_apiserver::{Client, DeleteOptions, PatchType, UserInfo};
use skiff_daemon::supervise;
use skiff_manager::Leading;
use skiff_reconcile::EventNote;
use skiff_scheduler::{ClaimWrite, Decision, Scheduler};
use skiff_view::{Change, Changes, Key, Resource};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Of pods that reserve one claim at the same time, one succeeds in each attempt. Who is left waits for another turn.
const CLAIM_ATTEMPTS: usize = 32;

/// See the module. It begins with everything that the view shows.
pub struct Placer {
    leading: Leading,
    client: Client,
    scheduler: Scheduler,
    heard: Heard,
    /// Pods that let go of claims, for as long as that is being written.
    letting_go: Vec<(Key, Weak<[ClaimWrite]>)>,
}

/// A decision that is to be carried out.
pub struct Placing {
    leading: Leading,
    client: Client,
    claims: Arc<[ClaimWrite]>,
    pub decision: Decision,
}

/// What became of a decision.
#[derive(Debug)]
pub enum Outcome {
    Done,
    Refused { pod: Key, uid: String, why: String },
    NotTold { pod: Key, uid: String, why: String },
}

impl Placer {
    pub fn new(leading: Leading) -> Placer {
        let client = client(&leading);
        let heard = Heard { everything: true, ..Heard::default() };
        Placer { leading, client, scheduler: Scheduler::default(), heard, letting_go: Vec::new() }
    }

    /// News that is taken in at the next decisions.
    pub fn note(&mut self, changes: Changes) {
        match changes {
            Changes::Everything => self.heard.everything |= !bug!("scheduler_misses_news"),
            Changes::These(changes) => self.heard.changes.push(changes),
        }
    }

    /// Decides for the pods whose turn it is, at most `room` of them; `elapsed` is since the term began. The view is looked at only where there is news.
    pub fn decide(&mut self, elapsed: Duration, room: usize) -> Vec<Placing> {
        if self.leading.view.read().revision < self.leading.from_revision {
            return Vec::new();
        }
        let heard = std::mem::take(&mut self.heard);
        if heard.everything {
            self.scheduler.reset(&self.leading.view.read());
        } else if !heard.changes.is_empty() {
            let view = self.leading.view.read();
            heard.changes.iter().for_each(|changes| self.scheduler.update(&view, changes));
        }
        let outside = self.leading.api.outside();
        let decisions = self.scheduler.place(elapsed, room, &mut || outside.random());
        self.letting_go.retain(|(_, writes)| writes.strong_count() > 0);
        decisions.into_iter().filter_map(|decision| self.placing(decision, elapsed)).collect()
    }

    fn placing(&mut self, decision: Decision, elapsed: Duration) -> Option<Placing> {
        let claims: Arc<[_]> = self.scheduler.claim_writes(&decision).into();
        let has_claims = |pod| self.leading.view.read().pods.get(pod).is_some_and(|pod| !pod.devices.is_empty());
        match &decision {
            Decision::Unschedulable { pod, .. } if !claims.is_empty() || has_claims(pod) => {
                self.letting_go.push((pod.clone(), Arc::downgrade(&claims)))
            }
            // The older write could come last, and leave it bound without its devices, or said to be unschedulable.
            Decision::Bind { pod, uid, .. } if self.letting_go.iter().any(|(other, _)| other == pod) => {
                self.scheduler.forget(pod, uid, elapsed);
                return None;
            }
            _ => {}
        }
        Some(Placing { leading: self.leading.clone(), client: self.client.clone(), claims, decision })
    }

    pub fn learn(&mut self, outcome: Outcome, elapsed: Duration) {
        match outcome {
            Outcome::Done => {}
            Outcome::Refused { .. } if bug!("refused_binding_forgotten") => {}
            Outcome::Refused { pod, uid, why } => {
                tracing::debug!(%pod, "a pod was not bound, its turn comes again: {why}");
                self.scheduler.forget(&pod, &uid, elapsed);
            }
            Outcome::NotTold { pod, uid, why } => {
                tracing::debug!(%pod, "a pod was not told why it waits, it is told at its next turn: {why}");
                self.scheduler.not_told(&pod, &uid);
            }
        }
    }

    /// When there may be something to decide though nothing happens, since the term began.
    pub fn next_due(&self) -> Option<Duration> {
        self.scheduler.next_due()
    }
}

/// The API as the scheduler has it, for writes that end with this term.
fn client(leading: &Leading) -> Client {
    let user = UserInfo::system("system:kube-scheduler");
    leading.api.client(user).with_manager("kube-scheduler").fenced(if bug!("bindings_of_any_term") {
        0
    } else {
        leading.term
    })
}

/// News that was received and is not taken in yet.
#[derive(Default)]
struct Heard {
    changes: Vec<Arc<[Change]>>,
    /// Some was missed, or the view began anew.
    everything: bool,
}

impl Placing {
    /// What `leading` is to write.
    pub fn new(leading: Leading, decision: Decision) -> Placing {
        Placing { client: client(&leading), leading, claims: Arc::new([]), decision }
    }

    /// Writes the decision.
    pub async fn carry_out(self) -> Outcome {
        let Placing { leading, client, claims, decision } = self;
        let (Decision::Bind { pod, uid, .. }
        | Decision::Preempt { pod, uid, .. }
        | Decision::Unschedulable { pod, uid, .. }
        | Decision::Failed { pod, uid, .. }) = &decision;
        let (pod, uid) = (pod.clone(), uid.clone());
        let done = supervise::caught_async("scheduler", &pod, write(&leading, &client, &decision, &claims)).await;
        let why = match done {
            Ok(Ok(())) => return Outcome::Done,
            Ok(Err(status)) => status.message,
            Err(panicked) => panicked.0,
        };
        match decision {
            Decision::Bind { .. } | Decision::Preempt { .. } => Outcome::Refused { pod, uid, why },
            Decision::Unschedulable { .. } | Decision::Failed { .. } => Outcome::NotTold { pod, uid, why },
        }
    }
}

fn note(pod: &Key, uid: &str, warning: bool, reason: &'static str, message: String) -> EventNote {
    EventNote {
        resource: Resource::new("", "v1", "pods"),
        kind: "Pod".into(),
        key: pod.clone(),
        uid: uid.to_owned(),
        warning,
        reason,
        message,
    }
}

/// Says in a pod's status that it fits nowhere; `node`: where it will get room.
async fn say_why(
    leading: &Leading,
    client: &Client,
    (pod, uid): (&Key, &str),
    message: &str,
    node: Option<&str>,
) -> Result<(), Status> {
    let pods = kinds::by_resource("", "v1", "pods").ok_or_else(|| Status::internal_error("no pods"))?;
    let generation = leading.view.read().pods.get(pod).and_then(|p| p.generation);
    let condition = json!({"type": "PodScheduled", "observedGeneration": generation, "status": "False", "reason": "Unschedulable", "message": message,
        "lastProbeTime": null, "lastTransitionTime": skiff_api::meta::format_time(leading.api.outside().now())});
    // Null takes back what was promised before.
    let patch = json!({"metadata": {"uid": uid}, "status": {"conditions": [condition], "nominatedNodeName": node}});
    client.patch(&pods, &pod.namespace, &pod.name, "status", PatchType::Strategic, &patch).await.map(drop)
}

/// Ends a pod for one of higher priority: first it is told why. One that is gone is no failure.
async fn preempt(
    leading: &Leading,
    client: &Client,
    (pod, uid): (&Key, &str),
    by: &str,
    node: &str,
) -> Result<(), Status> {
    let pods = kinds::by_resource("", "v1", "pods").ok_or_else(|| Status::internal_error("no pods"))?;
    let condition = json!({"type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler",
        "message": "default-scheduler: preempting to accommodate a higher priority pod",
        "lastTransitionTime": skiff_api::meta::format_time(leading.api.outside().now())});
    let patch = json!({"metadata": {"uid": uid}, "status": {"conditions": [condition]}});
    let told = client.patch(&pods, &pod.namespace, &pod.name, "status", PatchType::Strategic, &patch).await;
    let options = DeleteOptions { uid: Some(uid.to_owned()), ..DeleteOptions::default() };
    let ended = match told {
        Ok(_) => client.delete(&pods, &pod.namespace, &pod.name, &options).await,
        refused => refused,
    };
    match ended {
        Err(status) if matches!(status.reason.as_str(), "NotFound" | "Conflict") => Ok(()),
        Err(status) => Err(status),
        Ok(_) => {
            let message = format!("Preempted by pod {by} on node {node}");
            leading.events.record(client, &note(pod, uid, false, "Preempted", message), "default-scheduler").await;
            Ok(())
        }
    }
}

/// Reserves claims of devices for a pod, or lets go of them.
async fn write_claims(client: &Client, (pod, uid): (&Key, &str), claims: &[ClaimWrite]) -> Result<(), Status> {
    let pods = kinds::by_resource("", "v1", "pods").ok_or_else(|| Status::internal_error("no pods"))?;
    let kind = kinds::by_resource("resource.k8s.io", "v1", "resourceclaims")
        .ok_or_else(|| Status::internal_error("no claims"))?;
    // A binding that got no answer may have been written all the same.
    if !skiff_api::meta::str_at(&client.get(&pods, &pod.namespace, &pod.name).await?, &["spec", "nodeName"]).is_empty()
    {
        return Ok(());
    }
    for write in claims {
        let Key { namespace, name } = &*write.claim.key;
        for attempt in 1.. {
            let now = client.get(&kind, namespace, name).await?;
            let Some((below, patch)) = write.patch(&now, &pod.name, uid).map_err(Status::internal_error)? else {
                break;
            };
            match client.patch(&kind, namespace, name, below, PatchType::Merge, &patch).await {
                Err(status) if status.reason == "Conflict" && attempt < CLAIM_ATTEMPTS => {}
                Err(status) => return Err(status),
                Ok(_) => break,
            }
        }
    }
    Ok(())
}

async fn write(leading: &Leading, client: &Client, decision: &Decision, claims: &[ClaimWrite]) -> Result<(), Status> {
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
            client.bind(&pod.namespace, &pod.name, uid, node).await?;
            let message = format!("Successfully assigned {}/{} to {node}", pod.namespace, pod.name);
            note(pod, uid, false, "Scheduled", message)
        }
        Decision::Failed { pod, uid, message } => note(pod, uid, true, "FailedScheduling", message.clone()),
        Decision::Preempt { pod, uid, node, victims, message } => {
            say_why(leading, client, (pod, uid), message, Some(node)).await?;
            for (victim, of) in victims {
                preempt(leading, client, (victim, of), uid, node).await?;
            }
            note(pod, uid, true, "FailedScheduling", message.clone())
        }
        Decision::Unschedulable { pod, uid, message } => {
            say_why(leading, client, (pod, uid), message, None).await?;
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
    use serde_json::Value;
    use skiff_apiserver::node::NoNodes;
    use skiff_apiserver::{ApiServer, Config, TokenSigner};

    /// A leader whose cluster has the pods `urgent` and `victim`; their uids.
    async fn leader() -> (Leading, [String; 2]) {
        let config = Config::new(Arc::new(TokenSigner::generate("https://kubernetes.default.svc")));
        let api = ApiServer::new(config, skiff_store::Store::in_memory().await, Arc::new(NoNodes)).unwrap();
        api.ready().await;
        let create = async |resource, object| {
            let kind = kinds::by_resource("", "v1", resource).unwrap();
            let made = api.client(UserInfo::apiserver()).create(&kind, "default", object).await.unwrap();
            made["metadata"]["uid"].as_str().unwrap().to_owned()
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
            pod_ranges,
        };
        let (term, liveness) = (api.store().leadership().borrow().term, tokio::sync::watch::channel(Arc::default()).1);
        (
            Leading {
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
    async fn what_each_decision_writes() {
        let (leading, [urgent, victim]) = leader().await;
        let check = async |decision: Decision, outcome: &str, (pod, field): (&str, &str), expect: Value| {
            let what = format!("{decision:?}");
            let became = format!("{:?}", Placing::new(leading.clone(), decision).carry_out().await);
            assert!(became.starts_with(outcome), "{what}: {became}");
            let pods = kinds::by_resource("", "v1", "pods").unwrap();
            let pod = client(&leading).find(&pods, "default", pod).await.unwrap().unwrap();
            assert_eq!(pod.pointer(field).unwrap_or(&Value::Null), &expect, "{what}");
        };
        let pod = || Key::new("default", "urgent");
        let bind = |uid: &str, node: &str| Decision::Bind { pod: pod(), uid: uid.into(), node: node.into() };
        let wait = |uid: &str| Decision::Unschedulable { pod: pod(), uid: uid.into(), message: "full".into() };
        let preempt = |name: &str, uid: &str| {
            let victims = vec![(Key::new("default", name), uid.into())];
            Decision::Preempt { pod: pod(), uid: urgent.clone(), node: "n1".into(), victims, message: "full".into() }
        };
        let (why, promised) = (("urgent", "/status/conditions/0/message"), ("urgent", "/status/nominatedNodeName"));
        let (node, grace) = (("urgent", "/spec/nodeName"), ("victim", "/metadata/deletionGracePeriodSeconds"));
        check(wait("of a namesake"), "NotTold", why, Value::Null).await;
        check(wait(&urgent), "Done", why, json!("full")).await;
        check(preempt("gone", "u"), "Done", promised, json!("n1")).await;
        check(wait(&urgent), "Done", promised, Value::Null).await;
        // Whatever is answered for a victim that was replaced, its namesake stays.
        check(preempt("victim", "of a namesake"), "", grace, Value::Null).await;
        check(preempt("victim", &victim), "Done", grace, json!(30)).await;
        check(bind("of a namesake", "n2"), "Refused", node, Value::Null).await;
        check(bind(&urgent, "n1"), "Done", node, json!("n1")).await;
        check(bind(&urgent, "n2"), "Refused", node, json!("n1")).await;
    }
}
