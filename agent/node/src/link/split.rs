//! Watches for a second cluster among the node's servers, and applies the decisions of [`ClusterPin`].
//!
//! Sessions, calls and fencing leases are limited to the node's own cluster. Heartbeats still go to every server, so
//! that the other cluster starts no second copy of this node's pods.

use super::Link;
use crate::membership::cluster_pin::{CHOICE_FILE, ClusterPin, Survey};
use skiff_client::cluster_id::{self, ID_HEADER, ServerCluster};
use skiff_daemon::tasks::TaskResult;
use skiff_routes::agent::ReachedServers;
use skiff_runtime::durable;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// The pause between surveys while a server is not connected.
const SURVEY_INTERVAL: Duration = Duration::from_secs(1);
/// The pause while only the servers of a previous cluster are unaccounted for.
const FORMER_INTERVAL: Duration = Duration::from_secs(10);
/// A split is reported again before its event expires.
const REPORT_INTERVAL: Duration = Duration::from_secs(600);

impl Link {
    /// Builds a request that only servers of this node's cluster accept.
    pub(super) fn pinned<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        if let Some(id) = self.inner.pin.lock().id.as_ref().and_then(|id| id.parse().ok()) {
            request.metadata_mut().insert(ID_HEADER, id);
        }
        request
    }

    pub(super) fn is_own_cluster(&self, server: &ServerCluster) -> bool {
        self.inner.pin.lock().accepts(server)
    }

    /// Starts a survey at once if a rejection reveals a new cluster.
    pub(super) fn note_cluster_of(&self, rejection: &tonic::Status) {
        let server = ServerCluster::of(rejection.metadata());
        let pin = self.inner.pin.lock();
        if server.has_quorum && !pin.accepts(&server) && pin.others.is_empty() {
            self.inner.survey_now.notify_one();
        }
    }

    /// Waits until no other cluster is known at an address.
    pub(super) async fn wait_while_foreign(&self, address: &String) {
        while self.inner.pin.lock().others.values().any(|servers| servers.contains(address)) {
            tokio::time::sleep(super::RETRY).await;
        }
    }

    /// Pins the cluster of the node's first session.
    pub(super) fn pin_first_cluster(&self, server: &ServerCluster) {
        let mut pin = self.inner.pin.lock().clone();
        if pin.id.is_none() {
            pin.id.clone_from(&server.id);
            self.store_pin(pin);
        }
    }

    /// Reports the servers that this node reaches, for `skiff recover`.
    pub async fn describe_servers(&self) -> ReachedServers {
        let survey = self.survey().await;
        let reachable = survey.keys().cloned().collect();
        let serving = survey.keys().filter(|address| survey[*address].has_quorum).cloned().collect();
        let revision = self.inner.tables.borrow().desired.revision;
        ReachedServers { revision, reachable, serving }
    }

    pub async fn watch_for_split(self) -> TaskResult {
        let mut surveyed_at = Instant::now();
        let mut reported_at = None;

        loop {
            tokio::select! {
                () = skiff_daemon::polling::next_round(SURVEY_INTERVAL) => {}
                () = self.inner.survey_now.notified() => {}
            }

            let pin = self.inner.pin.lock().clone();
            let is_connected = self.advertised().iter().all(|server| self.inner.connected.lock().contains_key(server));
            let is_former_due = !pin.former_servers.is_empty() && surveyed_at.elapsed() > FORMER_INTERVAL;
            if pin.id.is_none() || (is_connected && pin.others.is_empty() && !is_former_due) {
                continue;
            }

            self.update_pin(pin).await;
            surveyed_at = Instant::now();

            let conflict = self.inner.pin.lock().conflict();
            match conflict {
                Some(message) if reported_at.is_none_or(|at: Instant| at.elapsed() > REPORT_INTERVAL) => {
                    tracing::error!("{message}");
                    self.warn("ClusterSplit", message);
                    reported_at = Some(Instant::now());
                }
                Some(_) => {}
                None => reported_at = None,
            }
        }
    }

    async fn update_pin(&self, mut pin: ClusterPin) {
        let advertised = self.advertised();
        let mut successor = pin.observe(&self.survey().await, &advertised);
        if successor.is_some() {
            // The network may have returned during the survey, in time for only some of the probes.
            successor = pin.observe(&self.survey().await, &advertised);
        }

        let chosen = self.take_choice().unwrap_or_else(|error| {
            tracing::warn!("cannot read the request of `skiff recover --follow`: {error}");
            None
        });
        let Some(servers) = chosen.or(successor).and_then(|id| pin.follow(&id, &advertised)) else {
            return self.store_pin(pin);
        };

        tracing::warn!(cluster = pin.id, "this node now follows the cluster at {}", servers.join(", "));
        self.store_pin(pin);
        if let Err(error) = crate::membership::enrol::remember_servers(&self.inner.dir, &servers) {
            tracing::warn!("could not store the server addresses: {error:#}");
        }
        self.inner.servers.send_replace(servers);
        self.inner.redial.send_modify(|count| *count += 1);
    }

    fn take_choice(&self) -> std::io::Result<Option<String>> {
        let path = self.inner.dir.join(CHOICE_FILE);
        let choice = durable::read(&path)?;
        if choice.is_some() {
            durable::remove(&path)?;
        }
        Ok(choice)
    }

    fn store_pin(&self, pin: ClusterPin) {
        let before = std::mem::replace(&mut *self.inner.pin.lock(), pin.clone());
        if before != pin
            && let Err(error) = pin.save(&self.inner.dir)
        {
            tracing::warn!("cannot store which cluster this node follows: {error}");
        }
    }

    async fn survey(&self) -> Survey {
        let mut addresses = BTreeSet::from_iter(self.addresses());
        let pin = self.inner.pin.lock().clone();
        addresses.extend(pin.former_servers.into_iter().chain(pin.others.into_values().flatten()));

        let probes = addresses.into_iter().map(|address| async move {
            let channel = self.shared_channel(&address).ok()?;
            Some((address, cluster_id::probe(channel).await?))
        });
        futures_util::future::join_all(probes).await.into_iter().flatten().collect()
    }
}
