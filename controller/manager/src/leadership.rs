//! What only the leader does. It starts with a term and ends with it; every write carries the term, so that what a former leader still has under
//! way is refused by the store.

use crate::figures;
use crate::task;
use crate::term::Leading;
use serde_json::json;
use skiff_api::kinds;
use skiff_apiserver::{ApiServer, PatchType, UserInfo};
use skiff_daemon::supervise;
use skiff_reconcile::{CONTROLLERS, Liveness, Reached, Settings};
use skiff_view::{Changes, SharedView};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{broadcast, watch};
use tokio::task::JoinSet;

/// The pause before the leader's name is written again, where that failed.
const NAME_AGAIN: Duration = Duration::from_millis(100);

/// What a server brings along, whether it leads or not.
pub struct Candidate {
    /// The name that is written where people look for the leader.
    pub name: String,
    pub api: ApiServer,
    pub view: SharedView,
    pub changes: broadcast::Sender<Changes>,
    pub reached: Arc<Reached>,
    pub settings: Settings,
    /// The authority's certificates, PEM: every namespace gets them, so a change of them begins everything anew.
    pub bundles: watch::Receiver<String>,
}

/// Where the leader says who is live.
pub type Judged = Arc<watch::Sender<Arc<Liveness>>>;

/// Runs as long as the process; acts while this server leads. `begin` adds to a term's tasks what is not a controller: they end with the term.
pub async fn run(candidate: Candidate, begin: impl Fn(&mut JoinSet<()>, &Leading, Judged)) {
    let Candidate { name, api, view, changes, reached, settings, mut bundles } = candidate;
    let mut leadership = api.store().leadership();
    // The roles by which controllers may write are among the first objects of a cluster.
    api.ready().await;
    loop {
        let Ok(term) = leadership.wait_for(|l| l.is_leader()).await.map(|l| l.term) else { return };
        tracing::info!(term, "this server leads");
        // Everything that earlier terms wrote is in this member's state then, and what they still have under way is refused.
        if let Err(error) = api.store().barrier().await {
            tracing::debug!(term, "the term's beginning was not agreed on, once more: {error}");
            tokio::time::sleep(NAME_AGAIN).await;
            continue;
        }
        let from_revision = api.store().revision();
        let settings = Arc::new(Settings { ca: bundles.borrow_and_update().clone(), ..settings.clone() });
        let (judged, liveness) = watch::channel(Arc::new(Liveness::default()));
        let (view, changes) = (view.clone(), changes.clone());
        let leading = Leading {
            api: api.clone(),
            term,
            from_revision,
            view,
            changes,
            liveness,
            reached: reached.clone(),
            settings,
            events: Arc::default(),
        };
        let mut tasks = JoinSet::new();
        begin(&mut tasks, &leading, Arc::new(judged));
        tasks.spawn(say_who_leads(name.clone(), leading.clone()));
        control(&mut tasks, &leading);
        let trusted_anew = tokio::select! {
            ended = leadership.wait_for(|l| !l.is_leader() || l.term != term) => {
                if ended.is_err() {
                    return;
                }
                false
            }
            // What everybody is to trust is in every namespace: all of it is looked at anew.
            changed = bundles.changed() => changed.is_ok(),
        };
        if !trusted_anew {
            tracing::info!(term, "this server no longer leads");
        }
        tasks.shutdown().await;
    }
}

/// Every controller, each in a task of its own.
pub fn control(tasks: &mut JoinSet<()>, leading: &Leading) {
    leading.api.forget_answers();
    let asking = leading.clone();
    tasks.spawn(supervise::forever("figures", move || figures::run(asking.clone())));
    for controller in CONTROLLERS {
        let leading = leading.clone();
        tasks.spawn(supervise::forever(controller.name(), move || task::run(*controller, leading.clone())));
    }
}

/// Writes the leader's name where people and programs look for it. Only for reading: who leads is the store's to say.
async fn say_who_leads(name: String, leading: Leading) {
    // The server's own word, no controller's.
    let client = leading.api.client(UserInfo::apiserver()).with_manager("skiff-server").fenced(leading.term);
    let Some(leases) = kinds::by_resource("coordination.k8s.io", "v1", "leases") else { return };
    let now = skiff_api::meta::format_micro_time(leading.api.outside().now());
    let spec = json!({"holderIdentity": name, "leaseDurationSeconds": 1, "acquireTime": now, "renewTime": now,
        "leaseTransitions": leading.term});
    let object = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
        "metadata": {"name": "skiff-leader", "namespace": "kube-system"}, "spec": spec});
    loop {
        let patch = json!({"spec": spec});
        let mut written = client.patch(&leases, "kube-system", "skiff-leader", "", PatchType::Merge, &patch).await;
        if written.as_ref().is_err_and(|s| s.code() == 404) {
            written = client.create(&leases, "kube-system", object.clone()).await;
        }
        if written.is_ok() {
            return std::future::pending().await;
        }
        tokio::time::sleep(NAME_AGAIN).await;
    }
}
