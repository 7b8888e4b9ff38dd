//! Finds the containers of services. A container has the name of its service, and may share its pod with others.

use super::objects::{Objects, WORKLOADS, is_stopped, service, template};
use anyhow::Context as _;
use jiff::{SignedDuration, Timestamp};
use skiff_compose::dns_label;
use skiff_json::Value;
use skiff_oci::ImageName;
use skiff_types::{compose, meta};

/// As in Docker, a container that has run for this long has started successfully.
const STABLE_TIME: SignedDuration = SignedDuration::from_secs(10);

#[derive(Clone)]
pub struct Container {
    pub pod: Value,
    pub service: String,
}

/// The state of a container, as `ps` shows it.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum State {
    #[default]
    Pending,
    /// With the node's reason.
    Waiting(String),
    Running,
    NotReady,
    Exited(i64),
    Terminating,
    /// Its service is stopped, so it has no pod.
    Stopped,
}

impl State {
    pub fn docker_name(&self) -> &'static str {
        match self {
            State::Running | State::NotReady => "running",
            State::Exited(_) | State::Stopped => "exited",
            State::Waiting(reason) if reason == "CrashLoopBackOff" => "restarting",
            State::Terminating => "removing",
            State::Pending | State::Waiting(_) => "created",
        }
    }
}

impl std::fmt::Display for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            State::Pending => "Pending",
            State::Waiting(reason) => reason,
            State::Running => "Running",
            State::NotReady => "Running (not ready)",
            State::Exited(code) => return write!(f, "Exited ({code})"),
            State::Terminating => "Terminating",
            State::Stopped => "Stopped",
        })
    }
}

impl serde::Serialize for State {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.to_string())
    }
}

/// Whether the program is the cause of an exit. A restart or a power cut ends it with SIGTERM or SIGKILL.
fn is_own_failure(exit: &Value) -> bool {
    exit["reason"] == "OOMKilled" || !matches!(exit["exitCode"].as_i64(), None | Some(0 | 137 | 143))
}

/// The containers of a pod or pod template.
pub fn specs(pod: &Value) -> impl Iterator<Item = &Value> {
    ["initContainers", "containers"].into_iter().flat_map(|list| meta::list_at(pod, &["spec", list]))
}

pub fn of_pod(pod: &Value) -> impl Iterator<Item = Container> {
    specs(pod).map(|spec| Container { pod: pod.clone(), service: meta::str_at(spec, &["name"]).to_owned() })
}

/// The containers of these services, or of all.
pub async fn list(objects: &Objects, services: &[String]) -> anyhow::Result<Vec<Container>> {
    let pods = objects.list(&["Pod"]).await?;
    Ok(select(&pods, services))
}

fn select(pods: &[Value], services: &[String]) -> Vec<Container> {
    let is_wanted =
        |found: &Container| services.is_empty() || services.iter().any(|name| dns_label(name) == found.service);
    pods.iter().flat_map(of_pod).filter(is_wanted).collect()
}

/// Like [`list`], with the pod templates of stopped services under the names of their workloads.
pub async fn with_stopped(objects: &Objects, services: &[String]) -> anyhow::Result<Vec<Container>> {
    let (mut pods, workloads) = tokio::try_join!(objects.list(&["Pod"]), objects.list(&WORKLOADS))?;
    for workload in workloads.iter().filter(|workload| is_stopped(workload)) {
        // A Job keeps a pod that has ended.
        if pods.iter().any(|pod| service(pod) == service(workload)) {
            continue;
        }

        let mut pod = template(workload).clone();
        pod["metadata"]["name"] = meta::name(workload).into();
        pods.push(pod);
    }
    Ok(select(&pods, services))
}

/// The running containers of these services, or of all. Those of one service are in the order of `--index`.
pub async fn all_running(objects: &Objects, services: &[String]) -> anyhow::Result<Vec<Container>> {
    let mut containers = list(objects, services).await?;
    containers.retain(|container| container.is_running() && !meta::is_being_deleted(&container.pod));
    containers.sort_by_key(|found| (found.service.clone(), std::cmp::Reverse(meta::creation_timestamp(&found.pod))));
    Ok(containers)
}

/// The running containers of a service, newest first, or only the one with this index from 1.
pub async fn running(objects: &Objects, service: &str, index: Option<usize>) -> anyhow::Result<Vec<Container>> {
    let containers = all_running(objects, &[service.to_owned()]).await?;
    anyhow::ensure!(!containers.is_empty(), "the service {service} is not running; see `skiff compose ps`");

    let Some(index) = index else { return Ok(containers) };
    let found = containers
        .get(index.wrapping_sub(1))
        .with_context(|| format!("--index of {service} is from 1 to {}", containers.len()))?;
    Ok(vec![found.clone()])
}

impl Container {
    /// The name of its pod, and also its own if the pod has several.
    pub fn name(&self) -> String {
        let pod = meta::name(&self.pod);
        if specs(&self.pod).count() > 1 { format!("{pod}/{}", self.service) } else { pod.to_owned() }
    }

    /// Whether the run that it had when it was read is over.
    pub async fn has_ended_since(&self, objects: &Objects) -> anyhow::Result<bool> {
        let now = objects.get(&self.pod).await?.map(|pod| Container { pod, service: self.service.clone() });
        Ok(now.is_none_or(|now| !now.is_running() || now.restarts() > self.restarts()))
    }

    pub fn status(&self) -> &Value {
        let lists = ["initContainerStatuses", "containerStatuses", "ephemeralContainerStatuses"]
            .map(|list| meta::list_at(&self.pod, &["status", list]));
        lists.into_iter().flatten().find(|status| status["name"] == self.service.as_str()).unwrap_or(&Value::Null)
    }

    pub fn is_running(&self) -> bool {
        !self.status()["state"]["running"].is_null()
    }

    /// Whether it has failed and does not run, or keeps failing soon after its start.
    pub fn is_crashing(&self, now: Timestamp) -> bool {
        let status = self.status();
        let last_exit = ["state", "lastState"].into_iter().find_map(|field| status[field].get("terminated"));
        let has_failed = last_exit.is_some_and(is_own_failure);

        let started_at = meta::str_at(status, &["state", "running", "startedAt"]).parse();
        let is_young = started_at.is_ok_and(|time| now.duration_since(time) < STABLE_TIME);
        has_failed && !meta::is_being_deleted(&self.pod) && (!self.is_running() || (is_young && self.restarts() > 1))
    }

    pub fn restarts(&self) -> u64 {
        self.status()["restartCount"].as_u64().unwrap_or(0)
    }

    /// The digest that its node has started, in the repository of `image`.
    pub fn image_digest(&self, image: &str) -> Option<String> {
        let started = ImageName::parse(self.status()["imageID"].as_str()?).ok()?;
        let is_same_repository = started.family() == ImageName::parse(image).ok()?.family();

        started.digest.filter(|_| is_same_repository).map(|digest| digest.to_string())
    }

    /// The exit code, if it will not restart.
    pub fn final_exit_code(&self) -> Option<i64> {
        let policies = meta::annotation(&self.pod, compose::RESTART).unwrap_or_default();
        let code = self.status()["state"]["terminated"]["exitCode"].as_i64()?;
        let is_final = self.pod["spec"]["restartPolicy"] == "Never"
            || compose::stays_exited(policies, &self.service, code, self.restarts());
        is_final.then_some(code)
    }

    pub fn state(&self) -> State {
        let state = &self.status()["state"];
        let conditions = meta::list_at(&self.pod, &["status", "conditions"]);
        let has_condition =
            |name: &str, value: &str| conditions.iter().any(|found| found["type"] == name && found["status"] == value);
        let is_lost = has_condition(skiff_types::suspicion::SUSPECTED, "True")
            || (has_condition("ContainersReady", "True") && !has_condition("Ready", "True"));

        match (state["waiting"]["reason"].as_str(), state["terminated"]["exitCode"].as_i64()) {
            _ if meta::is_being_deleted(&self.pod) => State::Terminating,
            (Some(reason), _) => State::Waiting(reason.into()),
            (_, Some(code)) => State::Exited(code),
            _ if !self.is_running() => State::Pending,
            _ if self.status()["ready"] == true && !is_lost => State::Running,
            _ => State::NotReady,
        }
    }

    /// The path of a subresource, with the start of its query.
    pub fn path(&self, objects: &Objects, subresource: &str) -> String {
        format!("{}/{}/{subresource}?container={}", objects.collection("Pod"), meta::name(&self.pod), self.service)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn a_power_cut_or_a_restart_is_no_crash() {
        for (code, reason, expected) in [
            (1, "Error", true),
            (137, "OOMKilled", true),
            (137, "ContainerStatusUnknown", false),
            (143, "Error", false),
            (0, "Completed", false),
        ] {
            let status = json!({"name": "web", "lastState": {"terminated": {"exitCode": code, "reason": reason}}});
            let container =
                Container { pod: json!({"status": {"containerStatuses": [status]}}), service: "web".into() };

            assert_eq!(container.is_crashing(Timestamp::UNIX_EPOCH), expected, "{code} {reason}");
        }
    }
}
