//! Pod objects and requests of the API benchmark.

use bytes::Bytes;
use skiff_client::Api;
use skiff_json::{Value, json};

/// The number of distinct `group` label values.
const GROUPS: usize = 50;

pub struct Request {
    pub method: &'static str,
    pub path: String,
    pub media: &'static str,
    pub body: Bytes,
}

/// Builds requests for numbered pods in one namespace.
pub struct PodRequests {
    namespace: String,
    path: String,
}

impl PodRequests {
    /// Creates a namespace for the pods, with its default service account.
    pub async fn in_new_namespace(api: &Api) -> anyhow::Result<PodRequests> {
        let namespace = format!("skiff-bench-{}", std::process::id());
        let object = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}});
        api.post("/api/v1/namespaces", &object).await?;

        // Pods are rejected until this account exists. A conflict means that a controller was faster.
        let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}});
        if let Err(error) = api.post(&format!("/api/v1/namespaces/{namespace}/serviceaccounts"), &account).await
            && error.status().is_none_or(|status| status.code != 409)
        {
            return Err(error.into());
        }

        Ok(PodRequests { path: format!("/api/v1/namespaces/{namespace}/pods"), namespace })
    }

    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    pub fn namespace_path(&self) -> String {
        format!("/api/v1/namespaces/{}", self.namespace)
    }

    /// Returns a path that selects only the nodes from [`PodRequests::create_node`].
    pub fn nodes_path(&self) -> String {
        format!("/api/v1/nodes?labelSelector=bench%3D{}", self.namespace)
    }

    /// Creates an unschedulable Node without a machine.
    pub fn create_node(&self, n: usize) -> Request {
        let metadata = json!({"name": format!("{}-{n}", self.namespace), "labels": {"bench": self.namespace}});
        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata, "spec": {"unschedulable": true}});
        Request { path: "/api/v1/nodes".into(), ..self.request("POST", "", "application/json", Some(node)) }
    }

    pub fn groups(&self) -> usize {
        GROUPS
    }

    fn request(&self, method: &'static str, suffix: &str, media: &'static str, body: Option<Value>) -> Request {
        let body = body.map(|body| body.to_string().into()).unwrap_or_default();
        Request { method, path: format!("{}{suffix}", self.path), media, body }
    }

    pub fn create(&self, n: usize) -> Request {
        self.request("POST", "", "application/json", Some(pod(n)))
    }

    /// A dry-run create, which does everything except write to disk.
    pub fn dry_run_create(&self, n: usize) -> Request {
        self.request("POST", "?dryRun=All", "application/json", Some(pod(n)))
    }

    pub fn get(&self, n: usize) -> Request {
        self.request("GET", &format!("/p-{n}"), "", None)
    }

    pub fn patch(&self, n: usize) -> Request {
        let body = json!({"metadata": {"annotations": {"bench/patched": n.to_string()}}});
        self.request("PATCH", &format!("/p-{n}"), "application/merge-patch+json", Some(body))
    }

    /// An update that triggers a watch event.
    pub fn touch(&self, n: usize) -> Request {
        let body = json!({"metadata": {"annotations": {"bench/touched": n.to_string()}}});
        self.request("PATCH", &format!("/p-{n}"), "application/merge-patch+json", Some(body))
    }

    pub fn apply(&self, n: usize) -> Request {
        let metadata = json!({"name": format!("p-{n}"), "labels": {"applied": format!("a{n}")}});
        let body = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata});
        let suffix = format!("/p-{n}?fieldManager=bench&force=true");
        self.request("PATCH", &suffix, "application/apply-patch+yaml", Some(body))
    }

    pub fn list(&self) -> Request {
        self.request("GET", "", "", None)
    }

    pub fn list_by_label(&self, n: usize) -> Request {
        self.request("GET", &format!("?labelSelector=group%3Dg{}", n % GROUPS), "", None)
    }

    pub fn watch(&self, revision: &str) -> String {
        format!("{}?watch=true&resourceVersion={revision}", self.path)
    }

    pub fn delete(&self, n: usize) -> Request {
        let options = json!({"apiVersion": "v1", "kind": "DeleteOptions", "gracePeriodSeconds": 0});
        self.request("DELETE", &format!("/p-{n}"), "application/json", Some(options))
    }
}

/// Builds a realistic pod: two containers with resources, a probe, environment and volumes. It is never scheduled.
fn pod(n: usize) -> Value {
    let container = |name: &str| {
        json!({
            "name": name, "image": format!("registry.example.com/team/{name}:1.{n}"),
            "args": ["--listen=0.0.0.0:8080", "--log-level=info"],
            "env": [
                {"name": "NAMESPACE", "valueFrom": {"fieldRef": {"fieldPath": "metadata.namespace"}}},
                {"name": "MODE", "value": "production"},
            ],
            "ports": [{"name": "http", "containerPort": 8080}],
            "readinessProbe": {"httpGet": {"path": "/healthz", "port": "http"}},
            "resources": {"requests": {"cpu": "100m", "memory": "64Mi"}, "limits": {"memory": "128Mi"}},
            "volumeMounts": [{"name": "data", "mountPath": "/data"}],
        })
    };

    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {
            "name": format!("p-{n}"),
            "labels": {"app": "bench", "group": format!("g{}", n % GROUPS), "version": "v1"},
            "annotations": {"example.com/owner": "a team", "example.com/revision": n.to_string()},
        },
        "spec": {
            "schedulerName": "nobody",
            "automountServiceAccountToken": false,
            "containers": [container("web"), container("sidecar")],
            "volumes": [{"name": "data", "emptyDir": {}}],
        },
    })
}
