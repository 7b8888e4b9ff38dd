//! The cluster as a value that can be changed, to see what would follow: what the API shows, and the scheduler itself over it.

use crate::commands::cluster::items;
use anyhow::Context as _;
use serde_json::Value;
use skiff_client::Api;
use skiff_scheduler::{Decision, Outlook, Scheduler};
use skiff_view::{Change, Key, Pod, Resource, View};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// All that the scheduler reads, in the order in which one refers to the other.
const READ: [(&str, &str); 7] = [
    ("", "namespaces"),
    ("storage.k8s.io", "storageclasses"),
    ("", "persistentvolumes"),
    ("", "persistentvolumeclaims"),
    ("policy", "poddisruptionbudgets"),
    ("", "nodes"),
    ("", "pods"),
];

#[derive(Default)]
pub struct WhatIf {
    pub view: View,
    scheduler: Scheduler,
    /// As the API has them.
    pods: BTreeMap<Key, Value>,
}

impl WhatIf {
    pub async fn load(api: &Api) -> anyhow::Result<WhatIf> {
        let mut objects = Vec::new();
        for (group, plural) in READ {
            let base = if group.is_empty() { "/api/v1".to_owned() } else { format!("/apis/{group}/v1") };
            let list = api.get(&format!("{base}/{plural}")).await.with_context(|| format!("reading the {plural}"))?;
            objects.extend(items(&list).map(|object| (Resource::new(group, "v1", plural), object.clone())));
        }
        WhatIf::of(objects)
    }

    pub fn of(objects: Vec<(Resource, Value)>) -> anyhow::Result<WhatIf> {
        let mut all = WhatIf::default();
        for (resource, object) in objects {
            let name = |field: &str| object["metadata"][field].as_str().unwrap_or_default();
            let key = Key::new(name("namespace"), name("name"));
            all.view.apply(&resource, &key, Some(object.to_string().as_bytes()))?;
            if resource.plural == "pods" {
                all.pods.insert(key, object);
            }
        }
        all.scheduler.reset(&all.view);
        Ok(all)
    }

    fn pod_is(&mut self, pod: &Key, change: impl FnOnce(&mut Value)) -> anyhow::Result<()> {
        let mut object = self.pods.get(pod).with_context(|| format!("there is no pod {pod}"))?.clone();
        change(&mut object);
        let changed = self.view.apply(&Resource::new("", "v1", "pods"), pod, Some(object.to_string().as_bytes()))?;
        self.take(&changed);
        Ok(())
    }

    fn take(&mut self, change: &Change) {
        self.scheduler.update(&self.view, std::slice::from_ref(change));
    }

    /// The pod has no place yet, and waits for one.
    pub fn unplace(&mut self, pod: &Key) -> anyhow::Result<()> {
        self.pod_is(pod, |object| {
            object["spec"]["nodeName"].take();
            object["status"].take();
        })
    }

    /// The pod is on this node.
    pub fn place(&mut self, pod: &Key, node: &str) -> anyhow::Result<()> {
        self.pod_is(pod, |object| object["spec"]["nodeName"] = node.into())
    }

    /// The node is gone.
    pub fn lose(&mut self, node: &str) -> anyhow::Result<()> {
        let change = self.view.apply(&Resource::new("", "v1", "nodes"), &Key::new("", node), None)?;
        self.take(&change);
        Ok(())
    }

    /// What is thought of each node for a pod that waits; None for one that is not ours to place.
    pub fn outlooks(&self, pod: &Key) -> Option<Vec<Outlook>> {
        self.scheduler.outlooks(pod)
    }

    /// Where the pods go that wait.
    pub fn decide(&mut self) -> Vec<Decision> {
        self.scheduler.place(Duration::ZERO, usize::MAX, &mut rand::random::<u64>)
    }

    /// The pods of a node that have not finished and are not to go, in order of their names.
    pub fn pods_on(&self, node: &str) -> Vec<(Key, Arc<Pod>)> {
        let there = self.view.pods_on(node).filter(|(_, pod)| !pod.is_finished() && !pod.is_deleting());
        let mut there: Vec<_> = there.map(|(key, pod)| (key.clone(), pod.clone())).collect();
        there.sort_by(|a, b| a.0.cmp(&b.0));
        there
    }
}
