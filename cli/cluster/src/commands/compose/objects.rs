//! Reads, applies and deletes the objects of a project.

use super::lock::Lock;
use anyhow::Context as _;
use futures_util::future::try_join_all;
use skiff_client::{Api, ApiConnection, ApiError};
use skiff_compose::{ONE_OFF_LABEL, PROJECT_LABEL, SERVICE_LABEL};
use skiff_json::{Value, json};
use skiff_operations::connection::{encode, query};
use skiff_operations::denial::Denial;
use skiff_operations::errors::is_missing;
use skiff_operations::polling::Poller;
use skiff_types::meta;
use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

pub use skiff_compose::{PARTS, STOPPED, WORKLOADS};

pub const CLAIM: &str = "PersistentVolumeClaim";
/// How many requests are sent at once.
pub const REQUESTS_MAX: usize = 8;
/// An older connection may have been closed.
const IDLE_MAX: Duration = Duration::from_secs(1);
/// How long a new namespace may lack its ServiceAccount.
const ACCOUNT_TIMEOUT: Duration = Duration::from_secs(10);

/// A project in the namespace of `api`.
pub struct Objects {
    pub api: Api,
    pub project: String,
    idle: RefCell<Vec<(Instant, ApiConnection)>>,
    /// While it is held, no change is sent that another command could have overtaken.
    lock: RefCell<Option<Rc<Lock>>>,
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

pub fn is_workload(object: &Value) -> bool {
    WORKLOADS.contains(&kind(object))
}

pub fn is_stopped(workload: &Value) -> bool {
    meta::annotation(workload, STOPPED).is_some()
}

/// Whether `run` created the object.
pub fn is_one_off(object: &Value) -> bool {
    meta::label(object, ONE_OFF_LABEL).is_some()
}

/// A workload's pod template, or null.
pub fn template(object: &Value) -> &Value {
    &object["spec"]["template"]
}

/// The names of the PVCs of a pod or pod template.
pub fn claims_of(pod: &Value) -> impl Iterator<Item = &str> {
    meta::list_at(pod, &["spec", "volumes"])
        .iter()
        .filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str())
}

/// The paths of a node that a workload mounts.
pub fn host_paths(workload: &Value) -> impl Iterator<Item = &Path> {
    let volumes = meta::list_at(template(workload), &["spec", "volumes"]).iter();
    volumes.filter_map(|volume| volume["hostPath"]["path"].as_str()).map(Path::new)
}

fn is_forbidden(error: &anyhow::Error) -> bool {
    error.downcast_ref::<ApiError>().is_some_and(|error| error.code == 403)
}

/// Turns a 403 response into `None`.
pub fn if_permitted<T>(result: anyhow::Result<T>) -> anyhow::Result<Option<T>> {
    match result {
        Err(error) if is_forbidden(&error) => Ok(None),
        result => result.map(Some),
    }
}

/// An empty namespace stands for all.
fn collection(kind: &str, namespace: &str) -> String {
    let (group, plural) = match kind {
        "Namespace" => return "/api/v1/namespaces".into(),
        "Deployment" | "DaemonSet" => ("apis/apps", format!("{kind}s")),
        "Job" => ("apis/batch", "jobs".into()),
        "NetworkPolicy" => ("apis/networking.k8s.io", "networkpolicies".into()),
        "Ingress" => ("apis/networking.k8s.io", "ingresses".into()),
        "StorageClass" => ("apis/storage.k8s.io", "storageclasses".into()),
        _ => ("api", format!("{kind}s")),
    };
    let scope = if namespace.is_empty() { String::new() } else { format!("namespaces/{}/", encode(namespace)) };
    format!("/{group}/v1/{scope}{}", plural.to_lowercase())
}

impl Objects {
    pub fn new(api: Api, project: String) -> Objects {
        Objects { api, project, idle: RefCell::default(), lock: RefCell::default() }
    }

    /// Waits until no other command changes the project. Returns false if its namespace does not exist.
    pub async fn lock(&self, holder: String, wait_max: Duration) -> anyhow::Result<bool> {
        match Lock::acquire(&self.api, &self.project, holder, wait_max).await {
            Ok(lock) => *self.lock.borrow_mut() = Some(Rc::new(lock)),
            Err(error) if is_missing(&error) => return Ok(false),
            // A quota or a role from before there were locks must not stop a deployment.
            Err(error) if is_forbidden(&error) => {
                eprintln!("warning: another command could change the project at the same time: {error:#}");
            }
            Err(error) => return Err(error),
        }
        Ok(true)
    }

    /// Fails if this command has lost the lock.
    pub async fn confirm_lock(&self) -> anyhow::Result<()> {
        let lock = self.lock.borrow().clone();
        match lock {
            Some(lock) => lock.confirm().await,
            None => Ok(()),
        }
    }

    pub async fn unlock(&self) {
        if let Some(lock) = self.lock.take() {
            lock.release().await;
        }
    }

    /// Reuses connections, because a deployment sends hundreds of small requests.
    async fn call(&self, method: &str, path: &str, media: &str, body: Option<&Value>) -> anyhow::Result<Value> {
        if method != "GET" {
            self.confirm_lock().await?;
        }

        let body = bytes::Bytes::from(body.map(Value::to_string).unwrap_or_default());
        let reused = self.idle.borrow_mut().pop().filter(|(since, _)| since.elapsed() < IDLE_MAX);
        let may_retry = reused.is_some() && method != "POST";
        let mut connection = match reused {
            Some((_, connection)) => connection,
            None => self.api.open_connection().await?,
        };

        let result = connection.call(method, path, media, body.clone()).await;
        if result.as_ref().is_err_and(|error| !error.is::<ApiError>()) {
            return if may_retry { self.api.call(method, path, media, body).await } else { result };
        }
        self.idle.borrow_mut().push((Instant::now(), connection));
        result
    }

    pub fn collection(&self, kind: &str) -> String {
        collection(kind, &self.api.namespace)
    }

    pub fn owns(&self, object: &Value) -> bool {
        meta::namespace(object) == self.api.namespace && meta::label(object, PROJECT_LABEL) == Some(&self.project)
    }

    pub fn path(&self, object: &Value) -> String {
        format!("{}/{}", self.collection(kind(object)), encode(meta::name(object)))
    }

    /// The project's objects of these kinds.
    pub async fn list(&self, kinds: &[&str]) -> anyhow::Result<Vec<Value>> {
        let query = query(&[("labelSelector", &format!("{PROJECT_LABEL}={}", self.project))]);
        let lists = kinds.iter().map(async |kind| match self.items(kind, &(self.collection(kind) + &query)).await {
            // A role that was written for an earlier release does not cover them.
            result if *kind == "Ingress" => Ok(if_permitted(result)?.unwrap_or_default()),
            result => result,
        });
        Ok(try_join_all(lists).await?.concat())
    }

    /// The objects of all namespaces that match a label selector. Empty if the user may not list them.
    pub async fn in_cluster(&self, kind: &str, selector: &str) -> anyhow::Result<Vec<Value>> {
        let path = collection(kind, "") + &query(&[("labelSelector", selector)]);
        Ok(if_permitted(self.items(kind, &path).await)?.unwrap_or_default())
    }

    /// The items of a list, each with its kind.
    pub async fn items(&self, kind: &str, path: &str) -> anyhow::Result<Vec<Value>> {
        let mut list = self.call("GET", path, "", None).await?;
        let mut items = list["items"].as_array_mut().map(std::mem::take).unwrap_or_default();
        for item in &mut items {
            item["kind"] = kind.into();
        }
        Ok(items)
    }

    /// The live object with the kind and name of `object`.
    pub async fn get(&self, object: &Value) -> anyhow::Result<Option<Value>> {
        match self.call("GET", &self.path(object), "", None).await {
            Err(error) if is_missing(&error) => Ok(None),
            found => found.map(Some).with_context(|| describe(object)),
        }
    }

    pub async fn apply(&self, object: &Value, is_dry_run: bool) -> anyhow::Result<Value> {
        let dry_run = if is_dry_run { "All" } else { "" };
        let pairs =
            [("fieldManager", "skiff-compose"), ("force", "true"), ("fieldValidation", "Strict"), ("dryRun", dry_run)];
        let path = self.path(object) + &query(&pairs);
        self.call("PATCH", &path, "application/apply-patch+yaml", Some(object)).await.with_context(|| describe(object))
    }

    pub async fn merge(&self, object: &Value, patch: &Value) -> anyhow::Result<Value> {
        self.call("PATCH", &self.path(object), "application/merge-patch+json", Some(patch))
            .await
            .with_context(|| describe(object))
    }

    pub async fn create_pod(&self, pod: &Value, is_dry_run: bool) -> anyhow::Result<Value> {
        let path = self.collection("Pod") + if is_dry_run { "?dryRun=All" } else { "" };
        let lacks_account = |error: &anyhow::Error| Denial::of(error) == Some(Denial::NoServiceAccount);

        let poller = Poller::new(Duration::from_millis(20), ACCOUNT_TIMEOUT);
        poller.retry(|| self.call("POST", &path, "application/json", Some(pod)), lacks_account).await
    }

    /// Starts the deletion. A workload remains until its pods are gone.
    pub async fn delete(&self, object: &Value) -> anyhow::Result<()> {
        let policy = if WORKLOADS.contains(&kind(object)) { "Foreground" } else { "Background" };
        self.delete_with(object, &json!({"propagationPolicy": policy})).await
    }

    pub async fn delete_with(&self, object: &Value, options: &Value) -> anyhow::Result<()> {
        match self.call("DELETE", &self.path(object), "application/json", Some(options)).await {
            Err(error) if !is_missing(&error) => Err(error).with_context(|| format!("deleting {}", describe(object))),
            _ => Ok(()),
        }
    }
}
