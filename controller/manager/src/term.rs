//! One term of this server's lead, as what is done in it sees it: what to read, and the API to write by, which refuses what outlives the term.

use crate::events::Recorder;
use skiff_api::bug;
use skiff_apiserver::{ApiServer, Client, UserInfo};
use skiff_reconcile::{Liveness, Reached, Settings};
use skiff_view::{Changes, SharedView};
use std::sync::Arc;
use tokio::sync::{broadcast, watch};

/// What the leader's tasks share.
#[derive(Clone)]
pub struct Leading {
    pub api: ApiServer,
    /// The term of the store in which this server leads: its writes are good for no other.
    pub term: u64,
    /// What the store held when the term began. Nothing is decided from a view that shows less: the last leader's last writes would be made again.
    pub from_revision: u64,
    pub view: SharedView,
    pub changes: broadcast::Sender<Changes>,
    pub liveness: watch::Receiver<Arc<Liveness>>,
    pub reached: Arc<Reached>,
    pub settings: Arc<Settings>,
    /// By which events are written.
    pub events: Arc<Recorder>,
}

impl Leading {
    /// The API as a controller's service account has it, for writes that end with this term.
    pub fn client(&self, account: &str) -> Client {
        let user = match account {
            skiff_reconcile::MANAGER => UserInfo::new(account, []),
            account => UserInfo::service_account("kube-system", account, ""),
        };
        let client = self.api.client(user).with_manager("kube-controller-manager").tersely();
        if bug!("not_fenced") { client } else { client.fenced(self.term) }
    }
}
