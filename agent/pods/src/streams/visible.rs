//! What readers of logs and users of exec may see of the pods, kept by each pod's own task.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use k8s_openapi::api::core::v1::Pod;
use skiff_runtime::Pod as RuntimePod;

use crate::objects::Key;
use crate::spec::translate::PodPaths;
use crate::storage::local_storage::Usage;

/// One pod, as far as others are concerned.
#[derive(Clone, Default)]
pub struct VisiblePod {
    /// As the API last told it.
    pub object: Arc<Pod>,
    /// When this node first saw it, milliseconds since the epoch.
    pub start_ms: u64,
    /// Which pod of its name.
    pub uid: String,
    /// Where its files are.
    pub(crate) paths: PodPaths,
    /// Its sandbox, while it has one.
    pub made: Option<RuntimePod>,
    /// It has ended, or is being deleted.
    pub is_over: bool,
    /// Nothing is left of its sandbox, nor of the volumes that end with it.
    pub is_torn_down: bool,
    /// It has a network namespace of its own.
    pub own_network: bool,
    /// By name, in the pod's order, main containers first.
    pub containers: Vec<(String, VisibleContainer)>,
}

impl VisiblePod {
    /// Walks through the files that end with it.
    pub fn disk_usage(&self) -> Option<Usage> {
        let volumes = self.object.spec.as_ref()?.volumes.iter().flatten();
        let own = volumes.filter(|one| {
            one.empty_dir.as_ref().is_some_and(|dir| dir.medium.as_deref().unwrap_or_default().is_empty())
        });
        Some(Usage::measure(own.map(|one| one.name.as_str()), self.made.as_ref()?, &self.paths))
    }
}

/// One container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VisibleContainer {
    /// The runtime's id, while it runs.
    pub running: Option<String>,
    /// Since when it runs, milliseconds since the epoch.
    pub started_ms: Option<u64>,
    /// The newest instance's log, once there was one.
    pub log: Option<PathBuf>,
    /// The log of the one before.
    pub previous: Option<PathBuf>,
    /// It has a terminal.
    pub tty: bool,
    /// Its stdin closes when the first attached client's does.
    pub stdin_once: bool,
    /// It runs, or will run again: a log may go on.
    pub lives: bool,
}

/// All pods by namespace and name.
#[derive(Clone, Default)]
pub struct Directory(Arc<Mutex<BTreeMap<Key, VisiblePod>>>);

impl Directory {
    /// Shows a pod.
    pub fn set(&self, key: &Key, pod: VisiblePod) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(key.clone(), pod);
    }

    /// Hides it again, unless another of its name took its place.
    pub fn remove(&self, key: &Key, uid: &str) {
        let mut pods = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if pods.get(key).is_some_and(|pod| pod.uid == uid) {
            pods.remove(key);
        }
    }

    /// Every pod of the node, in the order of their names.
    pub fn all(&self) -> Vec<(Key, VisiblePod)> {
        let pods = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        pods.iter().map(|(key, pod)| (key.clone(), pod.clone())).collect()
    }

    /// A pod by namespace and name.
    pub fn get(&self, namespace: &str, name: &str) -> Option<VisiblePod> {
        let pods = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        pods.get(&(namespace.to_owned(), name.to_owned())).cloned()
    }
}
