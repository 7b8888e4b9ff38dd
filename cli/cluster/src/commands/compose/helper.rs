//! Short-lived pods that inspect an image or fill a volume. They need no rights beyond the project's namespace.

use super::containers::{self, Container};
use super::objects::Objects;
use super::state::POLL_INTERVAL;
use anyhow::{Context as _, bail, ensure};
use skiff_json::{Value, json};
use skiff_operations::connection::query;
use skiff_operations::polling::Poller;
use skiff_types::meta;
use std::time::Duration;

/// Its value is the project.
const LABEL: &str = skiff_compose::HELPER_LABEL;
/// Allows for the pull of a large image.
const START_TIMEOUT: Duration = Duration::from_secs(3600);
/// Allows for the provisioning of a volume.
const SCHEDULING_TIMEOUT: Duration = Duration::from_secs(30);

/// The reasons of a waiting container that cannot start.
const FAILURES: [&str; 6] = [
    "ErrImagePull",
    "ImagePullBackOff",
    "ErrImageNeverPull",
    "InvalidImageName",
    "CreateContainerConfigError",
    "CreateContainerError",
];

/// A pod that passes every Pod Security level and a quota.
pub fn pod(objects: &Objects, image: &str, command: &[&str]) -> Value {
    let security = json!({
        "runAsNonRoot": true, "runAsUser": 65534, "allowPrivilegeEscalation": false,
        "capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"}
    });
    let resources = json!({"requests": {"cpu": "0", "memory": "0"}, "limits": {"cpu": "500m", "memory": "64Mi"}});
    let container = json!({
        "name": "helper", "image": image, "imagePullPolicy": "IfNotPresent", "command": command,
        "securityContext": security, "resources": resources
    });

    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"generateName": "compose-helper-", "labels": {LABEL: objects.project}},
        "spec": {"restartPolicy": "Never", "automountServiceAccountToken": false, "terminationGracePeriodSeconds": 1, "containers": [container]}
    })
}

/// The helper pods that a killed command has left.
pub async fn leftovers(objects: &Objects) -> anyhow::Result<Vec<Value>> {
    let selector = format!("{LABEL}={}", objects.project);
    objects.items("Pod", &(objects.collection("Pod") + &query(&[("labelSelector", &selector)]))).await
}

/// Creates the pod, calls `work` once its container has started or ended, and deletes it.
pub async fn with_pod<T>(
    objects: &Objects,
    pod: &Value,
    work: impl AsyncFnOnce(Container) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let created = objects.create_pod(pod, false).await?;
    let result = async { work(started(objects, &created).await?).await }.await;
    objects.delete(&created).await?;
    result
}

/// Waits until the pod's only container has started or ended.
pub async fn started(objects: &Objects, pod: &Value) -> anyhow::Result<Container> {
    let starting = Poller::new(POLL_INTERVAL, START_TIMEOUT);
    loop {
        let name = meta::name(pod);
        let live = objects.get(pod).await?.with_context(|| format!("pod/{name} was deleted"))?;
        let container = containers::of_pod(&live).last().context("the pod has no container")?;
        let state = &container.status()["state"];
        if container.is_running() || !state["terminated"].is_null() {
            return Ok(container);
        }

        let reason = meta::str_at(state, &["waiting", "reason"]);
        if FAILURES.contains(&reason) {
            bail!("{reason}: {}", meta::str_at(state, &["waiting", "message"]));
        }
        ensure!(live["status"]["phase"] != "Failed", "{}", meta::str_at(&live, &["status", "message"]));

        let poller =
            if live["spec"]["nodeName"].is_null() { starting.with_timeout(SCHEDULING_TIMEOUT) } else { starting };
        ensure!(
            !poller.has_expired(),
            "pod/{name} did not start: {}",
            meta::str_at(&live["status"]["conditions"][0], &["message"])
        );
        poller.pause().await;
    }
}
