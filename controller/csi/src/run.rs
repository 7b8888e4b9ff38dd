//! The task that carries jobs out while this server leads. Nothing is decided about an object before the view shows what its last job wrote.

use crate::call::{Dial, call};
use crate::job::{Answer, Call, Job, Work, Write};
use crate::world::World;
use crate::{attach, grow, provision, reclaim, snapshots};
use serde_json::json;
use skiff_api::status::Status;
use skiff_apiserver::{Client, DeleteOptions, PatchType, UserInfo};
use skiff_csi::calls::Failure;
use skiff_csi::terms::{self, Driven, Texts};
use skiff_daemon::supervise;
use skiff_manager::Leading;
use skiff_reconcile::EventNote;
use skiff_view::{Change, Changes, Identity, Key, Resource, View};
use std::collections::{HashMap, HashSet};
use std::mem::{Discriminant, discriminant};
use std::time::Duration;
use tokio::sync::broadcast::error::RecvError;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

const ACCOUNT: &str = "csi-controller";
/// Of one driver at once: one that hangs holds up no other.
const CALLS_MAX: usize = 32;
/// Before a job that changed nothing is done again: doubled from the first to the longest.
const PAUSE_FIRST: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Each look is at all volumes, so a rest follows it: twenty times as long as it took, and this at least.
const REST_MIN: Duration = Duration::from_millis(10);

/// All that is to be done now.
pub fn jobs(world: &World<'_>) -> Vec<Job> {
    let claims =
        world.view.persistent_volume_claims.iter().filter_map(|(key, claim)| provision::job(world, key, claim));
    let volumes = world.volumes().filter_map(|volume| reclaim::job(world, volume).or_else(|| grow::job(world, volume)));
    claims.chain(volumes).chain(attach::jobs(world)).chain(snapshots::jobs(world)).collect()
}

/// The last job about an object.
struct Last {
    /// Another sort of job does not wait for this one's pause.
    sort: (&'static str, Discriminant<Work>, bool),
    driver: Option<String>,
    /// What the view must show; None while it runs.
    revision: Option<u64>,
    pause: Duration,
    again: Instant,
}

#[derive(Clone)]
struct Hands {
    leading: Leading,
    client: Client,
    dial: Dial,
}

struct Task {
    hands: Hands,
    /// By uid.
    last: HashMap<String, Last>,
    /// Each gives the uid, and whether it changed something.
    running: JoinSet<(String, bool)>,
}

/// Runs while this server leads.
pub async fn run(leading: Leading, dial: Dial) {
    let mut news = leading.changes.subscribe();
    if leading.view.revision.clone().wait_for(|at| *at >= leading.from_revision).await.is_err() {
        return;
    }
    let client = leading.api.client(UserInfo::service_account("kube-system", ACCOUNT, "")).fenced(leading.term);
    let mut task = Task { hands: Hands { leading, client, dial }, last: HashMap::new(), running: JoinSet::new() };
    loop {
        let (begun, view) = (Instant::now(), task.hands.leading.view.read());
        let mut due = task.look(&view);
        let has_drivers =
            !view.csi_nodes.is_empty() || view.persistent_volumes.values().any(|one| Driven::of(one).is_some());
        drop(view);
        let rested = Instant::now() + REST_MIN.max(begun.elapsed() * 20).min(Duration::from_secs(1));
        loop {
            tokio::select! {
                () = sleep_until(due.max(rested)) => break,
                Some(Ok((uid, changed))) = task.running.join_next() => task.ended(&uid, changed),
                heard = news.recv() => match heard {
                    Ok(Changes::These(changes)) if !changes.iter().any(|one| concerns(one, has_drivers)) => continue,
                    Err(RecvError::Closed) => return,
                    _ => {}
                },
            }
            due = rested;
        }
    }
}

fn concerns(change: &Change, has_drivers: bool) -> bool {
    match change.resource.plural.as_str() {
        "pods" | "nodes" => has_drivers,
        plural => plural.starts_with("persistentvolume") || change.resource.group.ends_with("storage.k8s.io"),
    }
}

impl Task {
    /// Begins what can be begun; when to look again if nothing happens.
    fn look(&mut self, view: &View) -> Instant {
        let (now, liveness) = (Instant::now(), self.hands.leading.liveness.borrow().clone());
        let jobs = jobs(&World { view, liveness: &liveness });
        let is_seen = |last: &Last| last.revision.is_some_and(|revision| revision <= view.revision);
        let open: HashSet<_> = jobs.iter().map(|job| job.about.uid.clone()).collect();
        self.last.retain(|uid, last| !is_seen(last) || open.contains(uid));
        let mut due = now + PAUSE_MAX;
        for job in jobs {
            let (uid, sort) = (job.about.uid.clone(), (job.reason, discriminant(&job.work), job.about.deleting));
            let driver = if let Work::Call(call, _) = &job.work { Some(call.driver.clone()) } else { None };
            let (pause, not_before) = match self.last.get(&uid) {
                Some(last) if last.revision.is_none() => continue,
                Some(last) if !is_seen(last) => (last.pause, now + REST_MIN),
                Some(last) if last.sort == sort => (last.pause, last.again),
                _ => (Duration::ZERO, now),
            };
            if not_before > now {
                due = due.min(not_before);
            } else if self.last.values().filter(|last| last.revision.is_none() && last.driver == driver).count()
                < CALLS_MAX
            {
                self.last.insert(uid.clone(), Last { sort, driver, revision: None, pause, again: now });
                let work = self.hands.clone().carry_out(job);
                self.running.spawn(async move {
                    let changed = supervise::caught_async("drivers", &uid, work).await.unwrap_or(false);
                    (uid, changed)
                });
            }
        }
        due
    }

    fn ended(&mut self, uid: &str, changed: bool) {
        let Some(last) = self.last.get_mut(uid) else { return };
        last.pause = if changed { Duration::ZERO } else { (last.pause * 2).clamp(PAUSE_FIRST, PAUSE_MAX) };
        (last.revision, last.again) = (Some(self.hands.client.revision()), Instant::now() + last.pause);
    }
}

impl Hands {
    /// True when it went well and changed something.
    async fn carry_out(self, Job { about, reason, work }: Job) -> bool {
        let (writes, mut failure) = match work {
            Work::Write(write) => (vec![write], None),
            Work::Stuck(why) => (Vec::new(), Some(why)),
            Work::Call(call, sequel) => {
                let answer = self.call(*call).await;
                (sequel(answer.as_ref()), answer.err().map(String::from))
            }
        };
        let before = self.client.revision();
        for write in writes {
            match self.write(&about, write).await {
                Ok(()) => {}
                // Somebody came before: it is decided anew.
                Err(status) if matches!(status.code(), 404 | 409) => return false,
                Err(status) => {
                    failure = Some(skiff_csi::calls::short(&status.message));
                    break;
                }
            }
        }
        let Some(why) = failure else { return self.client.revision() > before };
        self.tell(&about, true, reason, why).await;
        false
    }

    async fn call(&self, asked: Call) -> Result<Answer, Failure> {
        // A driver knows nothing of terms: a server that was cut off or paused finds out here, before it detaches by an old view.
        let store = self.leading.api.store();
        let is_heard = store.barrier().await.is_ok();
        if !is_heard || store.leadership().borrow().term != self.leading.term {
            return Err(Failure::open("this server does not lead any more".into()));
        }
        let mut secrets = Texts::new();
        if let (Some(key), Some(kind)) = (&asked.secret, skiff_api::kinds::by_resource("", "v1", "secrets")) {
            let secret = self.client.get(&kind, &key.namespace, &key.name).await.map_err(|status| Failure {
                message: format!("reading the Secret {key} for the driver: {}", status.message),
                is_final: status.code() == 404,
            })?;
            secrets = terms::secrets(&secret).map_err(Failure::refused)?;
        }
        call(&self.dial, &self.leading.view, asked, secrets).await
    }

    async fn write(&self, about: &Identity, write: Write) -> Result<(), Box<Status>> {
        let kinds = self.leading.view.read().kinds().clone();
        let kind = |of: &Identity| kinds.by_resource(&of.resource.group, "v1", &of.resource.plural);
        let (of, below, patch) = match write {
            Write::Change(of, mut patch) => {
                patch["metadata"]["resourceVersion"] = json!(of.resource_version);
                (of, "", patch)
            }
            Write::Status(of, status) => (of.clone(), "status", json!({"metadata": {"uid": of.uid}, "status": status})),
            Write::Create(object) => {
                let kind = kinds.of_object(&object).ok_or_else(Status::no_such_resource)?;
                return self.client.create(&kind, "", object).await.map(drop).map_err(Box::new);
            }
            Write::Delete(of) => {
                let options = DeleteOptions { uid: Some(of.uid.clone()), ..Default::default() };
                let kind = kind(&of).ok_or_else(Status::no_such_resource)?;
                return self.client.delete(&kind, "", &of.key.name, &options).await.map(drop).map_err(Box::new);
            }
            Write::Event(reason, message) => {
                self.tell(about, false, reason, message).await;
                return Ok(());
            }
        };
        let kind = kind(&of).ok_or_else(Status::no_such_resource)?;
        self.client.patch(&kind, &of.key.namespace, &of.key.name, below, PatchType::Merge, &patch).await?;
        Ok(())
    }

    async fn tell(&self, about: &Identity, warning: bool, reason: &'static str, message: String) {
        let (resource, key) = (Resource::clone(&about.resource), Key::clone(&about.key));
        let Some(kind) = self.leading.view.read().kinds().stored(&resource.group, &resource.plural) else { return };
        let note = EventNote {
            resource,
            kind: kind.kind.clone().into(),
            key,
            uid: about.uid.clone(),
            warning,
            reason,
            message,
        };
        self.leading.events.record(&self.client, &note, ACCOUNT).await;
    }
}
