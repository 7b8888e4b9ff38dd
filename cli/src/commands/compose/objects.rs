//! Reads, applies and deletes the objects of a project.

use crate::commands::shared::{encode, is_missing, query};
use anyhow::Context as _;
use skiff_client::Api;
use skiff_compose::{PROJECT_LABEL, SERVICE_LABEL};
use skiff_json::{Value, json};
use skiff_types::meta;

pub const WORKLOADS: [&str; 3] = ["Deployment", "DaemonSet", "Job"];
/// What a service has besides its workload.
pub const PARTS: [&str; 4] = ["Service", "NetworkPolicy", "ConfigMap", "Secret"];
pub const CLAIM: &str = "PersistentVolumeClaim";

/// A project in the namespace of `api`.
pub struct Objects {
    pub api: Api,
    pub project: String,
}

pub fn kind(object: &Value) -> &str {
    object["kind"].as_str().unwrap_or_default()
}

/// The Compose service that an object belongs to.
pub fn service(object: &Value) -> &str {
    object["metadata"]["labels"][SERVICE_LABEL].as_str().unwrap_or_default()
}

/// `kind/name`, as in kubectl's messages.
pub fn describe(object: &Value) -> String {
    format!("{}/{}", kind(object).to_lowercase(), meta::name(object))
}

impl Objects {
    pub fn collection(&self, kind: &str) -> String {
        let (group, plural) = match kind {
            "Namespace" => return "/api/v1/namespaces".into(),
            "Deployment" | "DaemonSet" => ("apis/apps", format!("{kind}s")),
            "Job" => ("apis/batch", "jobs".into()),
            "NetworkPolicy" => ("apis/networking.k8s.io", "networkpolicies".into()),
            _ => ("api", format!("{kind}s")),
        };
        format!("/{group}/v1/namespaces/{}/{}", encode(&self.api.namespace), plural.to_lowercase())
    }

    fn path(&self, object: &Value) -> String {
        format!("{}/{}", self.collection(kind(object)), encode(meta::name(object)))
    }

    /// The project's objects of these kinds.
    pub async fn list(&self, kinds: &[&str]) -> anyhow::Result<Vec<Value>> {
        let (mut all, selector) = (Vec::new(), format!("{PROJECT_LABEL}={}", self.project));
        for kind in kinds {
            let mut list = self.api.get(&(self.collection(kind) + &query(&[("labelSelector", &selector)]))).await?;
            for item in list["items"].as_array_mut().into_iter().flatten() {
                item["kind"] = (*kind).into();
                all.push(item.take());
            }
        }
        Ok(all)
    }

    /// The live object with the kind and name of `object`.
    pub async fn get(&self, object: &Value) -> anyhow::Result<Option<Value>> {
        match self.api.get(&self.path(object)).await {
            Err(error) if is_missing(&error) => Ok(None),
            found => found.map(Some).with_context(|| describe(object)),
        }
    }

    pub async fn apply(&self, object: &Value, is_dry_run: bool) -> anyhow::Result<Value> {
        let dry_run = if is_dry_run { "All" } else { "" };
        let pairs =
            [("fieldManager", "skiff-compose"), ("force", "true"), ("fieldValidation", "Strict"), ("dryRun", dry_run)];
        let path = self.path(object) + &query(&pairs);
        self.api.patch(&path, "application/apply-patch+yaml", object).await.with_context(|| describe(object))
    }

    /// Starts the deletion. A workload remains until its pods are gone.
    pub async fn delete(&self, object: &Value) -> anyhow::Result<()> {
        let policy = if WORKLOADS.contains(&kind(object)) { "Foreground" } else { "Background" };
        match self.api.delete(&self.path(object), &json!({"propagationPolicy": policy})).await {
            Err(error) if !is_missing(&error) => Err(error).with_context(|| format!("deleting {}", describe(object))),
            _ => Ok(()),
        }
    }
}
