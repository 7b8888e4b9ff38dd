//! Kubernetes API client trait for the node's volume operations, which use the node's credentials.

use crate::error::{ApiFailure, VolumeError};
use futures_util::future::BoxFuture;
use k8s_openapi::api::core::v1::{PersistentVolume, SecretReference};
use skiff_csi::convert::{StringMap, secrets};
use skiff_daemon::tasks;
use skiff_json::{Value, json};
use std::fmt::Display;
use std::sync::Arc;

pub(crate) const STORAGE: &str = "/apis/storage.k8s.io/v1";
/// Attempts for a write that conflicts with another.
const ATTEMPTS: usize = 10;

/// The node's API client.
pub trait Cluster: Send + Sync + 'static {
    /// The node's name.
    fn node(&self) -> &str;
    /// Sends a request, and returns the status code and body. Patches are merge patches.
    fn request(
        &self,
        method: &'static str,
        path: String,
        body: Value,
    ) -> BoxFuture<'_, Result<(u16, Value), ApiFailure>>;
    /// The last known volume of a local pod's PVC.
    fn volume(&self, namespace: &str, claim: &str) -> Option<Arc<PersistentVolume>>;
    /// Emits a warning event for the node.
    fn warn(&self, reason: &str, message: String);
    /// Whether the node has a connection to a server.
    fn is_connected(&self) -> bool {
        true
    }
}

/// Like [`tasks::report`], for work that needs a server. The node reports an outage once, elsewhere.
pub(crate) fn report_round<T>(cluster: &dyn Cluster, result: Result<T, impl Display>) -> Option<T> {
    match result {
        Err(error) if !cluster.is_connected() => {
            tracing::debug!("waiting for a server: {error}");
            tasks::report_success();
            None
        }
        result => tasks::report(result),
    }
}

fn document(method: &'static str, path: &str, (code, response): (u16, Value)) -> Result<Value, ApiFailure> {
    match code {
        200..300 => Ok(response),
        _ => {
            let message = response["message"].as_str().unwrap_or_default().to_owned();
            Err(ApiFailure::Rejected { method, path: path.into(), code, message })
        }
    }
}

impl dyn Cluster {
    pub(crate) fn node_path(&self) -> String {
        format!("/api/v1/nodes/{}", self.node())
    }

    /// Gets an object, or null if it does not exist.
    pub async fn find(&self, path: &str) -> Result<Value, ApiFailure> {
        match self.request("GET", path.into(), Value::Null).await? {
            (404, _) => Ok(Value::Null),
            response => document("GET", path, response),
        }
    }

    pub(crate) async fn post(&self, path: &str, object: Value) -> Result<Value, ApiFailure> {
        document("POST", path, self.request("POST", path.into(), object).await?)
    }

    pub(crate) async fn delete(&self, path: &str) -> Result<(), ApiFailure> {
        document("DELETE", path, self.request("DELETE", path.into(), Value::Null).await?).map(drop)
    }

    /// Patches an object or its `subresource`, conditional on the version that `patch` saw. A late, abandoned
    /// request therefore cannot undo anything.
    pub(crate) async fn change(
        &self,
        path: &str,
        subresource: &str,
        patch: impl Fn(&Value) -> Option<Value>,
    ) -> Result<(), ApiFailure> {
        for _ in 0..ATTEMPTS {
            let object = self.find(path).await?;
            let Some(mut patch) = patch(&object) else { return Ok(()) };
            patch["metadata"]["resourceVersion"] = json!(skiff_types::meta::resource_version(&object));
            match self.request("PATCH", format!("{path}{subresource}"), patch).await? {
                (409, _) => {}
                response => return document("PATCH", path, response).map(drop),
            }
        }
        Err(ApiFailure::Conflict { path: path.into() })
    }

    pub(crate) async fn secrets(&self, reference: Option<&SecretReference>) -> Result<StringMap, VolumeError> {
        let Some(SecretReference { namespace: Some(namespace), name: Some(name) }) = reference else {
            return Ok(StringMap::new());
        };
        match self.find(&format!("/api/v1/namespaces/{namespace}/secrets/{name}")).await? {
            Value::Null => Err(VolumeError::NoSecret { namespace: namespace.clone(), name: name.clone() }),
            secret => Ok(secrets(&secret)?),
        }
    }
}
