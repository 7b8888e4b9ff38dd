//! Decides whether a service has reached a state, and waits for it.

use super::containers::{self, Container};
use super::objects::{Objects, describe, kind, service};
use crate::progress::ProgressArgs;
use anyhow::{bail, ensure};
use skiff_compose::Condition;
use skiff_json::Value;
use skiff_types::meta;
use std::time::{Duration, Instant};

pub const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(clap::Args, Clone, Copy, Debug)]
pub struct WaitArgs {
    /// How long to wait for each service
    #[arg(long, default_value_t = 600, value_name = "SECONDS")]
    wait_timeout: u64,
    #[command(flatten)]
    pub progress: ProgressArgs,
}

fn condition<'o>(object: &'o Value, name: &str) -> Option<&'o Value> {
    object["status"]["conditions"].as_array()?.iter().find(|condition| condition["type"] == name)
}

fn is_true(object: &Value, name: &str) -> bool {
    condition(object, name).is_some_and(|condition| condition["status"] == "True")
}

pub fn is_finished(job: &Value) -> bool {
    is_true(job, "Complete") || is_true(job, "Failed")
}

/// `pods` are those of the workload's service.
fn has_reached(workload: &Value, pods: &[&Value], wanted: Condition) -> anyhow::Result<bool> {
    let count = |field: &str| workload["status"][field].as_u64().unwrap_or(0);
    let is_running = |pod: &&Value| containers::of_pod(pod).any(|container| container.is_running());
    let (desired, updated) = match kind(workload) {
        "Job" => {
            if wanted == Condition::Started && is_finished(workload) {
                return Ok(true);
            }
            ensure!(!is_true(workload, "Failed"), "{0} failed; see `skiff compose logs {0}`", service(workload));
            let is_up = count("ready") > 0 || (wanted == Condition::Started && pods.iter().any(is_running));
            return Ok(is_true(workload, "Complete") || (wanted != Condition::Completed && is_up));
        }
        "DaemonSet" => (count("desiredNumberScheduled"), count("updatedNumberScheduled")),
        _ => (workload["spec"]["replicas"].as_u64().unwrap_or(1), count("updatedReplicas")),
    };
    let is_current = workload["status"]["observedGeneration"] == workload["metadata"]["generation"];
    if !is_current || updated < desired || count("replicas") > desired || pods.len() < desired as usize {
        return Ok(false);
    }

    let mut all = pods.iter().flat_map(|pod| containers::of_pod(pod));
    if wanted == Condition::Started {
        return Ok(all.all(|container| !container.status()["containerID"].is_null()));
    }
    all.try_fold(true, |is_ready, container: Container| match container.final_exit_code() {
        None => Ok(is_ready && container.status()["ready"] == true),
        Some(0) => Ok(is_ready),
        Some(code) => bail!("{0} exited with code {code}; see `skiff compose logs {0}`", container.service),
    })
}

impl WaitArgs {
    pub fn has_expired(self, begun: Instant) -> bool {
        begun.elapsed().as_secs() >= self.wait_timeout
    }

    pub async fn until(self, objects: &Objects, workload: &Value, wanted: Condition) -> anyhow::Result<()> {
        let (name, begun, mut step) = (service(workload), Instant::now(), None);
        loop {
            let Some(live) = objects.get(workload).await? else { bail!("{} was deleted", describe(workload)) };
            let pods = objects.list(&["Pod"]).await?;
            let mut pods: Vec<_> = pods.iter().filter(|pod| service(pod) == name).collect();
            pods.retain(|pod| pod["metadata"]["deletionTimestamp"].is_null());
            if has_reached(&live, &pods, wanted)? {
                return Ok(());
            }
            let pod = pods.iter().min_by_key(|pod| is_true(pod, "Ready"));
            let message = format!(
                "waiting for {name}: {}",
                pod.and_then(|pod| containers::of_pod(pod).last()).map_or("Pending".into(), |last| last.summary())
            );
            if self.has_expired(begun) {
                let object = pod.map_or_else(|| describe(workload), |pod| format!("pod/{}", meta::name(pod)));
                let namespace = &objects.api.namespace;
                bail!(
                    "timed out {message}; see `skiff compose logs {name}` and `skiff describe -n {namespace} {object}`"
                );
            }
            step.get_or_insert_with(|| self.progress.step(&message)).set_message(&message);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Deletes objects, and waits until they are gone.
    pub async fn remove(self, objects: &Objects, old: &[Value]) -> anyhow::Result<()> {
        self.delete_all(objects, old).await?;
        old.iter().for_each(|object| tell!("{} deleted", describe(object)));
        Ok(())
    }

    pub async fn remove_quietly(mut self, objects: &Objects, old: &[Value]) -> anyhow::Result<()> {
        self.progress.quiet = true;
        self.delete_all(objects, old).await
    }

    async fn delete_all(self, objects: &Objects, old: &[Value]) -> anyhow::Result<()> {
        for object in old {
            objects.delete(object).await?;
        }
        for object in old {
            let (begun, mut step, name) = (Instant::now(), None, describe(object));
            while objects.get(object).await?.is_some() {
                ensure!(
                    !self.has_expired(begun),
                    "{name} is still terminating, perhaps on an unreachable node; run the command again later"
                );
                step.get_or_insert_with(|| self.progress.step(format!("waiting until {name} is deleted")));
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }
}
