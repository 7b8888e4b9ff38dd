//! The leader's task that executes pending CSI operations (`Job`): driver calls and the resulting API writes. An object
//! is not reconsidered until the view reflects its last job's writes.

use crate::call::{Dial, call};
use crate::job::{Call, DriverResponse, Job, Work, Write};
use crate::world::CsiState;
use crate::{attach, expand, node_status, provision, reclaim, snapshots};
use skiff_api::status::Status;
use skiff_apiserver::{Client, DeleteOptions, PatchType, UserInfo};
use skiff_csi::calls::DriverError;
use skiff_csi::convert::{self, CsiVolume, StringMap};
use skiff_daemon::supervise;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_json::json;
use skiff_manager::LeaderContext;
use skiff_reconcile::EventNote;
use skiff_view::{Change, Changes, Identity, Key, Resource, View};
use std::collections::{HashMap, HashSet};
use std::mem::{Discriminant, discriminant};
use std::time::Duration;
use tokio::sync::broadcast::error::RecvError;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tracing::Instrument as _;

const ACCOUNT: &str = "csi-controller";
/// Maximum concurrent calls per driver, so that a hanging driver does not block others.
const CALLS_MAX: usize = 32;
/// Backoff before retrying a job that changed nothing. It doubles up to the maximum.
const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// Minimum pause between passes. Each pass scans all volumes, so the pause is twenty times its duration.
const PAUSE_MIN: Duration = Duration::from_millis(10);

/// All jobs that are currently due.
pub fn jobs(state: &CsiState<'_>) -> Vec<Job> {
    let claims =
        state.view.persistent_volume_claims.iter().filter_map(|(key, claim)| provision::job(state, key, claim));
    let volumes =
        state.volumes().filter_map(|volume| reclaim::job(state, volume).or_else(|| expand::job(state, volume)));
    claims
        .chain(volumes)
        .chain(attach::jobs(state))
        .chain(snapshots::jobs(state))
        .chain(node_status::jobs(state))
        .collect()
}

#[derive(Clone, Copy, PartialEq)]
struct JobType {
    reason: &'static str,
    work: Discriminant<Work>,
    is_deleting: bool,
}

/// The last job for an object.
struct LastJob {
    /// The job's type. A job of another type does not wait for this one's backoff.
    job_type: JobType,
    driver: Option<String>,
    /// The revision that the view must reach. `None` while the job runs.
    revision: Option<u64>,
    backoff: Duration,
    retry_at: Instant,
}

#[derive(Clone)]
struct Executor {
    leader: LeaderContext,
    client: Client,
    dial: Dial,
}

struct Task {
    executor: Executor,
    /// By uid.
    last: HashMap<String, LastJob>,
    /// Each returns the UID and whether it changed anything.
    running: JoinSet<(String, bool)>,
}

/// Runs while this server leads.
pub async fn run(leader: LeaderContext, dial: Dial) -> TaskResult {
    let mut updates = leader.changes.subscribe();
    leader.wait_for_view().await?;

    let client = leader.api.client(UserInfo::service_account("kube-system", ACCOUNT, "")).fenced(leader.term);
    let mut task = Task { executor: Executor { leader, client, dial }, last: HashMap::new(), running: JoinSet::new() };
    loop {
        let started_at = Instant::now();
        let view = task.executor.leader.view.read();
        let mut next_pass = task.start_due_jobs(&view);
        let has_drivers = !view.csi_nodes.is_empty()
            || view.persistent_volumes.values().any(|volume| CsiVolume::of(volume).is_some());
        drop(view);
        let earliest_pass = Instant::now() + PAUSE_MIN.max(started_at.elapsed() * 20).min(Duration::from_secs(1));
        loop {
            tokio::select! {
                () = sleep_until(next_pass.max(earliest_pass)) => break,
                Some(Ok((uid, has_changed))) = task.running.join_next() => task.finish_job(&uid, has_changed),
                received = updates.recv() => match received {
                    Ok(Changes::These(changes)) if !changes.iter().any(|change| is_relevant(change, has_drivers)) => {
                        continue;
                    }
                    Err(RecvError::Closed) => return Ok(()),
                    _ => {}
                },
            }
            next_pass = earliest_pass;
        }
    }
}

fn is_relevant(change: &Change, has_drivers: bool) -> bool {
    match change.resource.plural.as_str() {
        "pods" | "nodes" => has_drivers,
        plural => plural.starts_with("persistentvolume") || change.resource.group.ends_with("storage.k8s.io"),
    }
}

impl Task {
    /// Starts the jobs that are ready, and returns when to run the next pass.
    fn start_due_jobs(&mut self, view: &View) -> Instant {
        let now = Instant::now();
        let liveness = self.executor.leader.liveness.borrow().clone();
        let jobs = jobs(&CsiState { view, liveness: &liveness });
        let is_seen = |last: &LastJob| last.revision.is_some_and(|revision| revision <= view.revision);
        let pending_uids: HashSet<_> = jobs.iter().map(|job| job.about.uid.clone()).collect();
        self.last.retain(|uid, last| !is_seen(last) || pending_uids.contains(uid));

        let mut next_pass = now + BACKOFF_MAX;
        for job in jobs {
            let uid = job.about.uid.clone();
            let job_type =
                JobType { reason: job.reason, work: discriminant(&job.work), is_deleting: job.about.deleting };
            let driver = if let Work::Call(call, _) = &job.work { Some(call.driver.clone()) } else { None };
            let (backoff, not_before) = match self.last.get(&uid) {
                Some(last) if last.revision.is_none() => continue,
                Some(last) if !is_seen(last) => (last.backoff, now + PAUSE_MIN),
                Some(last) if last.job_type == job_type => (last.backoff, last.retry_at),
                _ => (Duration::ZERO, now),
            };

            if not_before > now {
                next_pass = next_pass.min(not_before);
                continue;
            }

            let in_flight = self.last.values().filter(|last| last.revision.is_none() && last.driver == driver).count();
            if in_flight < CALLS_MAX {
                self.last.insert(uid.clone(), LastJob { job_type, driver, revision: None, backoff, retry_at: now });
                let span = tracing::info_span!("volume", resource = %job.about.resource.plural, name = %job.about.key);
                let work = tasks::inherit(self.executor.clone().execute(job).instrument(span));
                self.running.spawn(async move {
                    let has_changed = supervise::catch_panic_async("csi", &uid, work).await.unwrap_or(false);
                    (uid, has_changed)
                });
            }
        }
        next_pass
    }

    fn finish_job(&mut self, uid: &str, has_changed: bool) {
        let Some(last) = self.last.get_mut(uid) else { return };
        last.backoff = if has_changed { Duration::ZERO } else { (last.backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX) };
        last.revision = Some(self.executor.client.revision());
        last.retry_at = Instant::now() + last.backoff;
    }
}

impl Executor {
    /// Returns true if the job succeeded and changed something.
    async fn execute(self, Job { about, reason, work }: Job) -> bool {
        let (writes, mut failure) = match work {
            Work::Write(write) => (vec![write], None),
            Work::Stuck(message) => (Vec::new(), Some(message)),
            Work::Call(call, continuation) => {
                let response = self.call(*call).await;
                (continuation(response.as_ref()), response.err().map(String::from))
            }
        };

        let initial_revision = self.client.revision();
        for write in writes {
            let result = self.write(&about, write).await;
            skiff_manager::report_write(&about.key, result.as_ref().err().map(Box::as_ref));
            match result {
                Ok(()) => {}
                // A concurrent write won; the next pass decides again.
                Err(status) if matches!(status.code(), 404 | 409) => return false,
                Err(status) => {
                    failure = Some(skiff_csi::calls::sanitize(&status.message));
                    break;
                }
            }
        }

        let Some(message) = failure else { return self.client.revision() > initial_revision };
        self.record_event(&about, true, reason, message).await;
        false
    }

    async fn call(&self, driver_call: Call) -> Result<DriverResponse, DriverError> {
        // Drivers are not fenced by term, so confirm leadership first. Otherwise a partitioned or paused server could
        // detach a volume based on a stale view.
        let store = self.leader.api.store();
        let has_quorum = store.barrier().await.inspect_err(|error| tasks::report_item_error(error)).is_ok();
        if !has_quorum || store.leadership().borrow().term != self.leader.term {
            return Err(DriverError::uncertain("this server is no longer the leader".into()));
        }

        let mut secrets = StringMap::new();
        if let (Some(key), Some(kind)) = (&driver_call.secret, skiff_api::kinds::by_resource("", "v1", "secrets")) {
            let secret = self.client.get(&kind, &key.namespace, &key.name).await.map_err(|status| DriverError {
                message: format!("reading the Secret {key} for the driver: {}", status.message),
                is_final: status.code() == 404,
            })?;
            secrets = convert::secrets(&secret).map_err(DriverError::definite)?;
        }

        call(&self.dial, &self.leader.view, driver_call, secrets).await
    }

    async fn write(&self, about: &Identity, write: Write) -> Result<(), Box<Status>> {
        let kinds = self.leader.api.kinds().now();
        let kind = |identity: &Identity| kinds.by_resource(&identity.resource.group, "v1", &identity.resource.plural);
        let (identity, subresource, patch) = match write {
            Write::Change(identity, mut patch) => {
                patch["metadata"]["resourceVersion"] = json!(identity.resource_version);
                (identity, "", patch)
            }
            Write::Status(identity, status) => {
                (identity.clone(), "status", json!({"metadata": {"uid": identity.uid}, "status": status}))
            }
            Write::Create(object) => {
                let kind = kinds.of_object(&object).ok_or_else(Status::no_such_resource)?;
                return self.client.create(&kind, "", object).await.map(drop).map_err(Box::new);
            }
            Write::Delete(identity) => {
                let options = DeleteOptions { uid: Some(identity.uid.clone()), ..Default::default() };
                let kind = kind(&identity).ok_or_else(Status::no_such_resource)?;
                return self.client.delete(&kind, "", &identity.key.name, &options).await.map(drop).map_err(Box::new);
            }
            Write::Event(reason, message) => {
                self.record_event(about, false, reason, message).await;
                return Ok(());
            }
        };

        let kind = kind(&identity).ok_or_else(Status::no_such_resource)?;
        self.client
            .patch(&kind, &identity.key.namespace, &identity.key.name, subresource, PatchType::Merge, &patch)
            .await?;
        Ok(())
    }

    async fn record_event(&self, about: &Identity, warning: bool, reason: &'static str, message: String) {
        let resource = Resource::clone(&about.resource);
        let key = Key::clone(&about.key);
        let Some(kind) = self.leader.api.kinds().now().stored(&resource.group, &resource.plural) else { return };

        let note = EventNote {
            resource,
            kind: kind.kind.clone().into(),
            key,
            uid: about.uid.clone(),
            warning,
            reason,
            message,
        };
        self.leader.events.record(&self.client, &note, ACCOUNT).await;
    }
}
