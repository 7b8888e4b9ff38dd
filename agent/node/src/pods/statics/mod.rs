//! Static pods, which a node runs from local manifests with or without a server, and their mirror pods in the API.
//!
//! The pod manager receives the manifests' pods in place of their mirrors, and their statuses are reported on the
//! mirrors. A mirror never runs, and changes to it do not affect the pod.

mod files;

use super::mirror::{MIRROR, api_uid, is_mirror, local_uid};
use crate::link::Link;
use crate::requests::request;
use files::ManifestFiles;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use parking_lot::{Mutex, MutexGuard};
use skiff_ceph::NodeStorage;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_json::{Value, json};
use skiff_pods::{DesiredState, Key, ObjectMap, PodEvent, Report};
use skiff_types::meta;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, watch};

/// Directory scan interval, and the minimum interval between mirror syncs.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// Retry delay for a rejected mirror pod.
const RETRY: Duration = Duration::from_secs(5);

pub struct StaticPods {
    link: Link,
    node: String,
    dir: Option<PathBuf>,
    storage: Arc<NodeStorage>,
    /// The desired state for the pod manager.
    level: watch::Sender<Arc<DesiredState>>,
    /// Locked while the disk is read, which an update from the servers must not wait for.
    files: Mutex<ManifestFiles>,
    state: Mutex<State>,
    /// Signals that mirror pods are out of sync.
    out_of_sync: Notify,
}

#[derive(Default)]
struct State {
    pods: ObjectMap<Pod>,
    problems: Vec<String>,
    /// The desired state from the servers.
    received: DesiredState,
    /// By local UID: the latest status and the mirror that received it, retained for mirrors created later.
    statuses: BTreeMap<String, (Box<PodStatus>, Option<String>)>,
}

impl State {
    /// Returns API pods that mirror no current manifest, or that occupy a static pod's name.
    fn stale(&self) -> impl Iterator<Item = (&Key, &Arc<Pod>)> {
        self.received.pods.keys().zip(self.received.pods.values()).filter(|(key, api_pod)| match self.pods.get(key) {
            Some(static_pod) => {
                local_uid(api_pod) != local_uid(static_pod) || api_pod.metadata.deletion_timestamp.is_some()
            }
            None => is_mirror(api_pod),
        })
    }

    fn unmirrored(&self) -> impl Iterator<Item = (&Key, &Arc<Pod>)> {
        self.pods
            .keys()
            .zip(self.pods.values())
            .filter(|(key, _)| self.received.synced && self.received.pods.get(key).is_none())
    }
}

impl StaticPods {
    /// Scans the directory before returning, so that a static pod from an earlier agent run is never treated as
    /// unwanted.
    pub fn open(link: &Link, node: &str, dir: Option<PathBuf>, storage: Arc<NodeStorage>) -> StaticPods {
        let statics = StaticPods {
            link: link.clone(),
            node: node.into(),
            dir,
            storage,
            level: watch::Sender::default(),
            files: Mutex::default(),
            state: Mutex::default(),
            out_of_sync: Notify::new(),
        };
        statics.scan();
        statics
    }

    /// Follows the manifest directory, if there is one, and the manifests of replicated storage.
    pub async fn watch_manifests(&self) -> TaskResult {
        loop {
            tasks::report(as_result(&self.state().problems));
            tokio::select! {
                () = skiff_daemon::polling::next_round(SCAN_INTERVAL), if self.dir.is_some() => {}
                () = self.storage.manifests_changed.notified() => {}
            }
            self.scan();
        }
    }

    pub fn level(&self) -> watch::Receiver<Arc<DesiredState>> {
        self.level.subscribe()
    }

    /// Applies the desired state from the servers.
    pub fn update(&self, received: &DesiredState) {
        let mut state = self.state();
        state.received = received.clone();
        self.publish(&mut state);
    }

    /// Forwards pod reports to the link.
    pub async fn forward_reports(&self, reports: Arc<tokio::sync::Mutex<mpsc::Receiver<Report>>>) -> TaskResult {
        let mut reports = reports.lock().await;
        while let Some(report) = reports.recv().await {
            let mut state = self.state();
            match report {
                Report::PodStatus { uid, status, .. } if state.pods.values().any(|pod| local_uid(pod) == uid) => {
                    state.statuses.insert(uid, (status, None));
                    self.report_statuses(&mut state);
                }
                report => self.link.report(report),
            }
        }
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn scan(&self) {
        let dirs: Vec<_> = self.storage.paths.manifest_dirs().into_iter().chain(self.dir.clone()).collect();
        let scan = || self.files.lock().scan(&dirs, &self.node);
        let scanned = skiff_daemon::supervise::catch_panic("static pods", &self.node, scan);
        let Ok((pods, problems)) = scanned else { return };

        let mut state = self.state();
        self.report_problems(&mut state.problems, problems);
        if state.pods != pods {
            state.statuses.retain(|uid, _| pods.values().any(|pod| local_uid(pod) == uid));
            state.pods = pods;
            self.publish(&mut state);
        }
    }

    fn publish(&self, state: &mut State) {
        let mut desired = state.received.clone();
        for (key, _) in state.stale() {
            desired.pods.remove(key);
        }
        for (key, pod) in state.pods.keys().zip(state.pods.values()) {
            desired.pods.insert(key.clone(), pod.clone());
        }

        self.level.send_if_modified(|current| {
            let affects_pods = desired.affects_pods(current);
            *current = Arc::new(desired);
            affects_pods
        });

        self.report_statuses(state);
        if state.stale().chain(state.unmirrored()).next().is_some() {
            self.out_of_sync.notify_one();
        }
    }

    fn report_statuses(&self, state: &mut State) {
        for ((namespace, name), pod) in state.pods.keys().cloned().zip(state.pods.values()) {
            if let Some(uid) = api_uid(&state.received, &namespace, &name, local_uid(pod))
                && let Some((status, reported_uid)) = state.statuses.get_mut(local_uid(pod))
                && reported_uid.as_ref() != Some(&uid)
            {
                *reported_uid = Some(uid.clone());
                self.link.report(Report::PodStatus { namespace, name, uid, status: status.clone() });
            }
        }
    }

    pub async fn sync_mirrors(&self) -> TaskResult {
        let mut reported = Vec::new();
        loop {
            if reported.is_empty() {
                self.out_of_sync.notified().await;
            }

            let owned = |(key, pod): (&Key, &Arc<Pod>)| (key.clone(), pod.clone());
            let stale: Vec<_> = self.state().stale().map(owned).collect();
            let unmirrored: Vec<_> = self.state().unmirrored().map(owned).collect();

            let mut problems = Vec::new();
            for ((namespace, name), pod) in stale {
                let options = json!({"gracePeriodSeconds": 0, "preconditions": {"uid": pod.metadata.uid}});
                let path = format!("/api/v1/namespaces/{namespace}/pods/{name}");
                if let Err(reason) = request(&self.link, "DELETE", &path, &options).await {
                    problems.push(format!("deleting the mirror pod {namespace}/{name}: {reason}"));
                }
            }
            for ((namespace, name), pod) in unmirrored {
                if let Err(reason) = self.create_mirror(&namespace, &pod).await {
                    problems.push(format!("creating the mirror pod {namespace}/{name}: {reason}"));
                }
            }

            self.link.report_round(as_result(&problems));
            self.report_problems(&mut reported, problems);
            if reported.is_empty() {
                skiff_daemon::polling::next_round(SCAN_INTERVAL).await;
            } else {
                tokio::time::sleep(RETRY).await;
            }
        }
    }

    async fn create_mirror(&self, namespace: &str, pod: &Pod) -> Result<Value, String> {
        let node = request(&self.link, "GET", &format!("/api/v1/nodes/{}", self.node), &Value::Null).await?;
        let owner =
            json!({"apiVersion": "v1", "kind": "Node", "name": self.node, "uid": meta::uid(&node), "controller": true});
        let mut mirror = json!(pod);
        meta::unset(&mut mirror, "uid");
        meta::set(&mut mirror, "ownerReferences", vec![owner]);
        meta::set_annotation(&mut mirror, MIRROR, local_uid(pod));
        request(&self.link, "POST", &format!("/api/v1/namespaces/{namespace}/pods"), &mirror).await
    }

    /// Reports problems that are not in `reported` as node events.
    fn report_problems(&self, reported: &mut Vec<String>, problems: Vec<String>) {
        for message in problems.iter().filter(|problem| !reported.contains(problem)).cloned() {
            let uid = self.node.clone();
            let reason = "FailedStaticPod".into();
            self.link.report(Report::Event(PodEvent { uid, warning: true, reason, message, ..PodEvent::default() }));
        }
        *reported = problems;
    }
}

fn as_result(problems: &[String]) -> Result<(), String> {
    if problems.is_empty() { Ok(()) } else { Err(problems.join("; ")) }
}
