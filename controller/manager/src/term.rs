//! The context that controllers get for one Raft leader term: the cluster cache (view) and an API client whose writes
//! fail once the term ends.

use crate::events::Recorder;
use skiff_apiserver::{ApiServer, Client, UserInfo};
use skiff_reconcile::{EndpointProgrammed, Liveness, Settings};
use skiff_types::bug;
use skiff_view::{Changes, SharedView};
use std::sync::Arc;
use tokio::sync::{broadcast, watch};

/// State shared by the leader's tasks.
#[derive(Clone)]
pub struct LeaderContext {
    pub api: ApiServer,
    /// The Raft term in which this server is leader. Its writes are rejected in any other term.
    pub term: u64,
    /// The store revision at the start of the term. Planning from an older view would repeat the previous leader's last
    /// writes.
    pub from_revision: u64,
    pub view: SharedView,
    pub changes: broadcast::Sender<Changes>,
    pub liveness: watch::Receiver<Arc<Liveness>>,
    pub reached: Arc<EndpointProgrammed>,
    pub settings: Arc<Settings>,
    pub events: Arc<Recorder>,
}

impl LeaderContext {
    /// Waits until the view includes all writes from before this term. Fails if the store has stopped.
    pub async fn wait_for_view(&self) -> Result<(), watch::error::RecvError> {
        self.view.revision.clone().wait_for(|revision| *revision >= self.from_revision.max(1)).await.map(drop)
    }

    /// An API client that acts as a controller's service account and is fenced by this term.
    pub fn client(&self, account: &str) -> Client {
        let user = match account {
            skiff_reconcile::MANAGER => UserInfo::new(account, []),
            account => UserInfo::service_account("kube-system", account, ""),
        };
        let client = self.api.client(user).with_manager(skiff_view::CONTROLLER_MANAGER);
        if bug!("not_fenced") { client } else { client.fenced(self.term) }
    }
}
