//! The leader's reaction to a silent node: marks its OSD down, and revokes its storage lease so that its pods can move.

use super::{machines, stored};
use crate::state::Leader;
use crate::state::features::ReplicatedStorage;
use anyhow::{Result, ensure};
use skiff_apiserver::{Client, PatchType, UserInfo};
use skiff_daemon::tasks::{self, TaskResult, Tasks};
use skiff_failover::fencing::{LEASE_WITHHELD, REVOKED, annotation, is_lease_revoked};
use skiff_json::json;
use skiff_reconcile::{EventNote, NodeLiveness};
use skiff_routes::Route;
use skiff_routes::agent::storage::{MARK_DOWN, REVOKE, WITHDRAW};
use skiff_view::{Key, Resource};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const RETRY: Duration = Duration::from_millis(500);
/// After this, Ceph has noticed a lost OSD by itself.
const MARK_DOWN_WITHIN: Duration = Duration::from_secs(15);
/// A refusal that lasts this long is reported in an event.
const EXPLAIN_AFTER: Duration = Duration::from_secs(8);

pub async fn run(leader: Leader<ReplicatedStorage>) -> TaskResult {
    leader.leading.wait_for_view().await?;
    let mut liveness = leader.leading.liveness.clone();
    let mut silent = BTreeMap::new();

    loop {
        let current = liveness.borrow_and_update().clone();
        silent.retain(|node: &String, _| current.0.contains_key(node) && !current.is_live(node));

        let is_enabled = !leader.leading.view.read().storage_machines().is_empty();
        for (node, _) in current.0.iter().filter(|(_, state)| is_enabled && **state != NodeLiveness::Live) {
            silent.entry(node.clone()).or_insert_with(|| {
                let tasks = Tasks::new(SilentNode::new(&leader, node)).about(node);
                tasks.spawn("storage-mark-down", SilentNode::mark_down);
                tasks.spawn("storage-revoke", SilentNode::revoke_when_due);
                tasks
            });
        }
        liveness.changed().await?;
    }
}

#[derive(Clone)]
struct SilentNode {
    leader: Leader<ReplicatedStorage>,
    client: Client,
    name: String,
}

impl SilentNode {
    fn new(leader: &Leader<ReplicatedStorage>, name: &str) -> SilentNode {
        let client = leader.leading.api.client(UserInfo::apiserver()).with_manager("skiff-server");
        SilentNode { leader: leader.clone(), client: client.fenced(leader.leading.term), name: name.into() }
    }

    /// The agent may be all that has stopped, so another machine probes the OSD first.
    async fn mark_down(self) -> TaskResult {
        let Some((spec, _)) = stored::load(&self.client).await? else { return Ok(()) };
        let mut osds: Vec<_> = spec.osds.iter().filter(|osd| osd.daemon.node == self.name).collect();
        let started = Instant::now();

        while let Some(osd) = osds.last().filter(|_| started.elapsed() < MARK_DOWN_WITHIN) {
            match self.call_others(&MARK_DOWN, &osd.daemon.id, 1).await {
                Ok(()) => {
                    tracing::info!(node = self.name, took = ?started.elapsed(), "marked a silent node's OSD down");
                    osds.pop();
                }
                Err(error) => {
                    tracing::debug!(node = self.name, "the OSD is not marked down: {error:#}");
                    sleep(RETRY).await;
                }
            }
        }
        Ok(())
    }

    async fn revoke_when_due(self) -> TaskResult {
        let mut refused_since = None;
        let mut is_explained = false;

        loop {
            sleep(POLL_INTERVAL).await;
            if !self.leader.leading.liveness.borrow().has_lapsed(&self.name) {
                continue;
            }

            if let Some(version) = self.due_version() {
                match self.revoke().await {
                    Ok(()) => self.mark_revoked(&version).await?,
                    Err(error)
                        if !is_explained && refused_since.get_or_insert(Instant::now()).elapsed() > EXPLAIN_AFTER =>
                    {
                        self.explain(&error).await;
                        is_explained = true;
                    }
                    Err(error) => tracing::debug!(node = self.name, "the storage lease is not revoked: {error:#}"),
                }
            }
            tasks::report_success();
            sleep(RETRY).await;
        }
    }

    /// The Node's resourceVersion, if pods wait for a revocation and the node can get no lease from the leader.
    fn due_version(&self) -> Option<String> {
        let view = self.leader.leading.view.read();
        let node = view.nodes.get(&Key::new("", &self.name))?;
        let liveness = self.leader.leading.liveness.borrow().clone();

        let is_due = annotation(node, LEASE_WITHHELD).is_some()
            && !is_lease_revoked(node)
            && liveness.has_lapsed(&self.name)
            && !liveness.is_partitioned()
            && view.pods_on(&self.name).any(|(_, pod)| view.uses_replicated(pod));
        node.metadata.resource_version.clone().filter(|_| is_due)
    }

    /// The write fails if the node has returned since `version`, and may have noted the new epoch.
    async fn mark_revoked(&self, version: &str) -> Result<()> {
        let patch = json!({"metadata": {"resourceVersion": version, "annotations": {LEASE_WITHHELD: REVOKED}}});

        match self.client.patch(&*stored::kind("", "nodes")?, "", &self.name, "", PatchType::Merge, &patch).await {
            Ok(_) => tracing::info!(node = self.name, "revoked a silent node's storage lease"),
            Err(status) if status.code == 409 => tracing::debug!(node = self.name, "the Node has changed"),
            Err(status) => return Err(status.into()),
        }
        Ok(())
    }

    /// Calls up to `count` other storage machines at once, and succeeds as soon as one of them responds with true.
    async fn call_others(&self, route: &Route<String, bool>, argument: &str, count: usize) -> Result<()> {
        let check = |is_done: bool| {
            ensure!(is_done, "Ceph still hears from its node");
            Ok(())
        };
        machines::call_others(&self.leader.server, &self.name, route, &argument.to_owned(), count, check).await
    }

    async fn revoke(&self) -> Result<()> {
        let revoked = self.call_others(&REVOKE, &self.name, 2).await;

        // A faulty machine may still reach the part of Ceph that has its lease.
        let server = &self.leader.server;
        if revoked.is_err() && server.view.read().is_excluded_from_storage(&self.name) {
            machines::call_others(server, &self.name, &WITHDRAW, &self.name, 2, Ok).await?;
        }
        revoked
    }

    async fn explain(&self, cause: &anyhow::Error) {
        let view = self.leader.leading.view.read();
        let pods: Vec<_> = view.pods_on(&self.name).filter(|(_, pod)| view.uses_replicated(pod)).collect();

        for (key, pod) in pods {
            let note = EventNote {
                resource: Resource::new("", "v1", "pods"),
                kind: "Pod".into(),
                key: key.clone(),
                uid: pod.identity.uid.clone(),
                warning: true,
                reason: "NotMoved",
                message: format!("Node {} stopped sending heartbeats. The pod is not replaced: {cause:#}", self.name),
            };
            self.leader.leading.events.record(&self.client, &note, "skiff-storage").await;
        }
    }
}
