//! What volumes need of the cluster: the API, with the rights of their node.

use futures_util::future::BoxFuture;
use k8s_openapi::api::core::v1::{PersistentVolume, SecretReference};
use serde_json::{Value, json};
use skiff_csi::terms::{Texts, secrets};
use std::sync::Arc;

skiff_types::message_error! {
    /// A request to the API server failed.
    ApiFailure
}

pub(crate) const STORAGE: &str = "/apis/storage.k8s.io/v1";
/// Attempts at a write that somebody else's write came before.
const ATTEMPTS: usize = 10;

/// The cluster, as a node reaches it.
pub trait Cluster: Send + Sync + 'static {
    /// The node's name.
    fn node(&self) -> &str;
    /// One request (a patch is a merge patch); the code and the document of its answer.
    fn request(
        &self,
        method: &'static str,
        path: String,
        body: Value,
    ) -> BoxFuture<'_, Result<(u16, Value), ApiFailure>>;
    /// The volume of a claim that a pod of the node has, as the node was told last.
    fn volume(&self, namespace: &str, claim: &str) -> Option<Arc<PersistentVolume>>;
    /// Tells a warning about the node.
    fn warn(&self, reason: &str, message: String);
}

fn document(method: &str, path: &str, (code, answer): (u16, Value)) -> Result<Value, String> {
    match code {
        200..300 => Ok(answer),
        _ => Err(format!("{method} {path}: {code} {}", answer["message"].as_str().unwrap_or_default())),
    }
}

impl dyn Cluster {
    pub(crate) fn node_path(&self) -> String {
        format!("/api/v1/nodes/{}", self.node())
    }

    /// Null for what is not there.
    pub async fn find(&self, path: &str) -> Result<Value, ApiFailure> {
        match self.request("GET", path.into(), Value::Null).await? {
            (404, _) => Ok(Value::Null),
            answer => Ok(document("GET", path, answer)?),
        }
    }

    pub(crate) async fn post(&self, path: &str, object: Value) -> Result<Value, String> {
        document("POST", path, self.request("POST", path.into(), object).await?)
    }

    pub(crate) async fn delete(&self, path: &str) -> Result<(), String> {
        document("DELETE", path, self.request("DELETE", path.into(), Value::Null).await?).map(drop)
    }

    /// Patches an object, or what stands `below` it, as it was when `patch` saw it. A request that was given up and arrives late therefore undoes nothing.
    pub(crate) async fn change(
        &self,
        path: &str,
        below: &str,
        patch: impl Fn(&Value) -> Option<Value>,
    ) -> Result<(), String> {
        for _ in 0..ATTEMPTS {
            let object = self.find(path).await?;
            let Some(mut patch) = patch(&object) else { return Ok(()) };
            patch["metadata"]["resourceVersion"] = json!(skiff_types::meta::resource_version(&object));
            match self.request("PATCH", format!("{path}{below}"), patch).await? {
                (409, _) => {}
                answer => return document("PATCH", path, answer).map(drop),
            }
        }
        Err(format!("{path} keeps changing"))
    }

    pub(crate) async fn secrets(&self, reference: Option<&SecretReference>) -> Result<Texts, String> {
        let Some(SecretReference { namespace: Some(namespace), name: Some(name) }) = reference else {
            return Ok(Texts::new());
        };
        match self.find(&format!("/api/v1/namespaces/{namespace}/secrets/{name}")).await? {
            Value::Null => Err(format!("the Secret {namespace}/{name}, which the driver is to be given, is not there")),
            secret => Ok(secrets(&secret)?),
        }
    }
}
