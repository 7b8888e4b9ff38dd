//! Test utilities that build pods, Deployments and Services, and find their processes.

use crate::json::is_ready;
use crate::local::{text_of, until};
use skiff_client::Api;
use skiff_json::{Value, json};

pub const PODS: &str = "/api/v1/namespaces/default/pods";

/// A pod of busybox's web server on a node, labelled `app=NAME`. [`processes`] finds its process.
pub fn web(name: &str, node: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}},
        "spec": {
            "nodeSelector": {"kubernetes.io/hostname": node},
            "terminationGracePeriodSeconds": 1,
            "containers": [web_container(name)],
        },
    })
}

/// A value that is unique on the host, where other scenarios run pods of the same name.
pub fn marker(name: &str) -> String {
    format!("{name}.{}", std::process::id())
}

fn web_container(name: &str) -> Value {
    json!({
        "name": "web", "image": crate::busybox::IMAGE,
        "command": ["sh", "-c", "trap exit TERM; echo ok >/tmp/index.html; httpd -f -p 8080 -h /tmp & wait"],
        "env": [{"name": "TEST_POD", "value": marker(name)}],
        "readinessProbe": {"httpGet": {"path": "/", "port": 8080}, "periodSeconds": 1, "timeoutSeconds": 30},
    })
}

/// A Deployment of such pods, on any node.
pub fn deployment(name: &str, replicas: usize) -> Value {
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name},
        "spec": {
            "replicas": replicas,
            "selector": {"matchLabels": {"app": name}},
            "template": {
                "metadata": {"labels": {"app": name}},
                "spec": {"terminationGracePeriodSeconds": 1, "containers": [web_container(name)]},
            },
        },
    })
}

/// A Service in front of the pods labelled `app=NAME`.
pub fn service(name: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
        "spec": {"selector": {"app": name}, "ports": [{"port": 80, "targetPort": 8080}]},
    })
}

/// Creates a pod, and waits until it is Ready.
pub async fn start(api: &Api, pod: &Value) -> anyhow::Result<()> {
    let name = text_of(pod, "/metadata/name");
    api.post(PODS, pod).await?;
    until(&format!("{name} is Ready"), || async { Ok(is_ready(&api.get(&format!("{PODS}/{name}")).await?)) }).await
}

/// The pods labelled `app=NAME`.
pub async fn labelled(api: &Api, name: &str) -> anyhow::Result<Vec<Value>> {
    let list = api.get(&format!("{PODS}?labelSelector=app%3D{name}")).await?;
    Ok(crate::json::items(&list).cloned().collect())
}

/// Deletes objects, and waits until the pods labelled `app=NAME` are gone.
pub async fn remove(api: &Api, name: &str, paths: &[&str]) -> anyhow::Result<()> {
    for path in paths {
        api.delete(path, &json!({})).await?;
    }
    until(&format!("the pods of {name} are gone"), || async { Ok(labelled(api, name).await?.is_empty()) }).await
}

/// The host PID of each container's first process, for a pod or Deployment.
pub fn processes(name: &str) -> Vec<i32> {
    let needle = format!("TEST_POD={}\0", marker(name));
    let ids = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let ids = ids.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let mut found: Vec<i32> = ids
        .filter(|pid| {
            let environ = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
            let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
            let is_first = status.lines().any(|line| line.starts_with("NSpid:") && line.ends_with("\t1"));
            is_first && String::from_utf8_lossy(&environ).contains(&needle)
        })
        .collect();
    found.sort_unstable();
    found
}

/// Whether a pod's node has confirmed its fencing lease.
pub fn is_leased(pod: &Value) -> bool {
    let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
    conditions.any(|condition| condition["type"] == skiff_failover::fencing::LEASED && condition["status"] == "True")
}
