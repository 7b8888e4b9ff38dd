//! The address of an object that a deploy writes or waits for.

use crate::commands::shared::is_missing;
use anyhow::Context as _;
use skiff_client::Api;
use skiff_json::Value;

#[derive(Clone, Debug)]
pub struct Target {
    /// Its name in messages.
    pub label: String,
    /// The API path.
    pub path: String,
    /// Empty unless the kind is built in.
    pub kind: String,
    /// Empty for a cluster-scoped object.
    pub namespace: String,
    pub name: String,
}

impl Target {
    pub fn is_workload(&self) -> bool {
        ["Deployment", "StatefulSet", "DaemonSet", "ReplicaSet", "Job", "Pod"].contains(&self.kind.as_str())
    }

    pub(super) fn collection(&self) -> &str {
        self.path.rsplit_once('/').map_or("", |(collection, _)| collection)
    }

    pub async fn read(&self, api: &Api) -> anyhow::Result<Option<Value>> {
        match api.get(&self.path).await {
            Err(error) if is_missing(&error) => Ok(None),
            found => found.map(Some).with_context(|| format!("reading {}", self.label)),
        }
    }
}
