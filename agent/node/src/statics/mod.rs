//! Static pods: those that a node runs by files of its own, with or without a server, and shows in the API as mirror pods.
//!
//! The pods are given the files' pods in place of their mirrors, and what is reported of one goes to its mirror. A mirror never runs, and nothing that is done to it reaches the pod.

mod files;

use super::link::Link;
use super::mirror::{MIRROR, is_mirror, uid_here, uid_there};
use super::requests::request;
use files::Files;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use serde_json::{Value, json};
use skiff_pods::{Desired, Key, Objects, PodEvent, Report};
use skiff_types::meta;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, mpsc, watch};

/// Between two looks at the directory, and at least between two rounds of writes.
const LOOK: Duration = Duration::from_secs(1);
/// Until a mirror that was refused is tried again.
const RETRY: Duration = Duration::from_secs(5);

pub struct Statics {
    link: Link,
    node: String,
    dir: Option<PathBuf>,
    /// What the pods are given.
    level: watch::Sender<Arc<Desired>>,
    state: Mutex<State>,
    /// Mirrors are not as they should be.
    astray: Notify,
}

#[derive(Default)]
struct State {
    files: Files,
    pods: Objects<Pod>,
    complaints: Vec<String>,
    /// The servers' level.
    told: Desired,
    /// By their UIDs here, for mirrors that come later: the newest status, and which mirror was told it.
    statuses: BTreeMap<String, (Box<PodStatus>, Option<String>)>,
}

impl State {
    /// Pods of the API that stand for no file as it is now, or in the place of one.
    fn stale(&self) -> impl Iterator<Item = (&Key, &Arc<Pod>)> {
        self.told.pods.keys().zip(self.told.pods.values()).filter(|(key, there)| match self.pods.get(key) {
            Some(here) => uid_here(there) != uid_here(here) || there.metadata.deletion_timestamp.is_some(),
            None => is_mirror(there),
        })
    }

    fn unmirrored(&self) -> impl Iterator<Item = (&Key, &Arc<Pod>)> {
        self.pods
            .keys()
            .zip(self.pods.values())
            .filter(|(key, _)| self.told.synced && self.told.pods.get(key).is_none())
    }
}

impl Statics {
    /// The level has the files' pods from the first: one that an earlier agent ran is never taken for unwanted.
    pub fn start(link: &Link, node: &str, dir: Option<PathBuf>) -> Arc<Statics> {
        let (level, state, astray) = (watch::Sender::default(), Mutex::default(), Notify::new());
        let statics = Arc::new(Statics { link: link.clone(), node: node.into(), dir, level, state, astray });
        statics.look();
        let (looking, mirroring) = (statics.clone(), statics.clone());
        tokio::spawn(skiff_daemon::supervise::forever("mirrors", move || mirroring.clone().keep_mirrors()));
        tokio::spawn(async move {
            while looking.dir.is_some() {
                tokio::time::sleep(LOOK).await;
                looking.look();
            }
        });
        statics
    }

    pub fn level(&self) -> watch::Receiver<Arc<Desired>> {
        self.level.subscribe()
    }

    /// Takes in the servers' level.
    pub fn hear(&self, told: &Desired) {
        let mut state = self.state();
        state.told = told.clone();
        self.publish(&mut state);
    }

    /// Hands the pods' reports to the link.
    pub async fn report(self: Arc<Self>, mut reports: mpsc::Receiver<Report>) {
        while let Some(report) = reports.recv().await {
            let mut state = self.state();
            match report {
                Report::PodStatus { uid, status, .. } if state.pods.values().any(|pod| uid_here(pod) == uid) => {
                    state.statuses.insert(uid, (status, None));
                    self.tell_mirrors(&mut state);
                }
                report => self.link.report(report),
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn look(&self) {
        let (Some(dir), mut state) = (&self.dir, self.state()) else { return };
        let looked =
            skiff_daemon::supervise::caught("static pods", &dir.display(), || state.files.look(dir, &self.node));
        let Ok((pods, complaints)) = looked else { return };
        self.complain(&mut state.complaints, complaints);
        if state.pods != pods {
            state.statuses.retain(|uid, _| pods.values().any(|pod| uid_here(pod) == uid));
            state.pods = pods;
            self.publish(&mut state);
        }
    }

    fn publish(&self, state: &mut State) {
        let mut level = state.told.clone();
        state.stale().for_each(|(key, _)| level.pods.remove(key));
        state.pods.keys().zip(state.pods.values()).for_each(|(key, pod)| level.pods.insert(key.clone(), pod.clone()));
        self.level.send_if_modified(|before| {
            let concerns = level.concerns_pods(before);
            *before = Arc::new(level);
            concerns
        });
        self.tell_mirrors(state);
        if state.stale().chain(state.unmirrored()).next().is_some() {
            self.astray.notify_one();
        }
    }

    fn tell_mirrors(&self, state: &mut State) {
        for ((namespace, name), pod) in state.pods.keys().cloned().zip(state.pods.values()) {
            if let Some(uid) = uid_there(&state.told, &namespace, &name, uid_here(pod))
                && let Some((status, told)) = state.statuses.get_mut(uid_here(pod))
                && told.replace(uid.clone()).as_ref() != Some(&uid)
            {
                self.link.report(Report::PodStatus { namespace, name, uid, status: status.clone() });
            }
        }
    }

    async fn keep_mirrors(self: Arc<Self>) {
        let mut said = Vec::new();
        loop {
            if said.is_empty() {
                self.astray.notified().await;
            }
            let owned = |(key, pod): (&Key, &Arc<Pod>)| (key.clone(), pod.clone());
            let stale: Vec<_> = self.state().stale().map(owned).collect();
            let unmirrored: Vec<_> = self.state().unmirrored().map(owned).collect();
            let mut complaints = Vec::new();
            for ((namespace, name), pod) in stale {
                let options = json!({"gracePeriodSeconds": 0, "preconditions": {"uid": pod.metadata.uid}});
                let done =
                    request(&self.link, "DELETE", &format!("/api/v1/namespaces/{namespace}/pods/{name}"), &options)
                        .await;
                complaints.extend(done.err().map(|why| format!("deleting the mirror pod {namespace}/{name}: {why}")));
            }
            for ((namespace, name), pod) in unmirrored {
                let done = self.create_mirror(&namespace, &pod).await;
                complaints.extend(done.err().map(|why| format!("creating the mirror pod {namespace}/{name}: {why}")));
            }
            self.complain(&mut said, complaints);
            tokio::time::sleep(if said.is_empty() { LOOK } else { RETRY }).await;
        }
    }

    async fn create_mirror(&self, namespace: &str, pod: &Pod) -> Result<Value, String> {
        let node = request(&self.link, "GET", &format!("/api/v1/nodes/{}", self.node), &Value::Null).await?;
        let owner =
            json!({"apiVersion": "v1", "kind": "Node", "name": self.node, "uid": meta::uid(&node), "controller": true});
        let mut mirror = json!(pod);
        meta::unset(&mut mirror, "uid");
        meta::set(&mut mirror, "ownerReferences", vec![owner]);
        meta::set_annotation(&mut mirror, MIRROR, uid_here(pod));
        request(&self.link, "POST", &format!("/api/v1/namespaces/{namespace}/pods"), &mirror).await
    }

    /// Says what was not `said` last time, in the log and as an event of the node.
    fn complain(&self, said: &mut Vec<String>, complaints: Vec<String>) {
        for message in complaints.iter().filter(|one| !said.contains(one)).cloned() {
            tracing::warn!("{message}");
            let (uid, reason) = (self.node.clone(), "FailedStaticPod".into());
            self.link.report(Report::Event(PodEvent { uid, warning: true, reason, message, ..PodEvent::default() }));
        }
        *said = complaints;
    }
}
