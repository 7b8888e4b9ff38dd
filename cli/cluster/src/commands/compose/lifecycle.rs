//! `skiff compose stop`, `start` and `restart`, which change whether services run, but not their settings.

use super::containers::{self, Container, specs};
use super::objects::{Objects, STOPPED, WORKLOADS, is_one_off, is_stopped, kind, service, template};
use super::state::{WaitArgs, is_finished};
use super::{in_place, previous_nodes};
use anyhow::ensure;
use futures_util::future::try_join_all;
use skiff_compose::{Condition, DEPENDS_ON_ANNOTATION, RESTARTS_WITH_ANNOTATION, dns_label};
use skiff_json::{Value, json};
use skiff_types::meta;

#[derive(clap::Args, Debug)]
pub struct StopArgs {
    /// Only these services
    pub services: Vec<String>,
    /// Kill containers after this time, if their stop_grace_period is longer
    #[arg(short, long, value_name = "SECONDS", value_parser = skiff_types::duration::parse_whole_seconds::<u64>)]
    pub timeout: Option<u64>,
    #[command(flatten)]
    pub waiting: WaitArgs,
}

/// Start services that were stopped or have exited
#[derive(clap::Args, Debug)]
pub struct StartArgs {
    /// Only these services and their dependencies
    pub services: Vec<String>,
    /// Wait until they are healthy
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    pub waiting: WaitArgs,
}

pub fn dependencies(workload: &Value) -> Vec<(String, Condition)> {
    meta::annotation(workload, DEPENDS_ON_ANNOTATION)
        .and_then(|text| skiff_json::from_str(text).ok())
        .unwrap_or_default()
}

/// Groups workloads so that each comes after those that it depends on.
pub fn in_stages(workloads: &[Value]) -> Vec<Vec<Value>> {
    let mut rest = workloads.to_vec();
    let mut stages = Vec::new();
    while !rest.is_empty() {
        let waiting: Vec<_> = rest.iter().map(|workload| service(workload).to_owned()).collect();
        let is_free = |workload: &mut Value| dependencies(workload).iter().all(|(name, _)| !waiting.contains(name));
        let stage: Vec<_> = rest.extract_if(.., is_free).collect();
        // Workloads from different versions of the file can form a cycle.
        stages.push(if stage.is_empty() { std::mem::take(&mut rest) } else { stage });
    }
    stages
}

/// The workloads that run these services, or all.
pub fn select(workloads: &[Value], services: &[String]) -> Vec<Value> {
    let labels: Vec<_> = services.iter().map(|name| dns_label(name)).collect();

    let mut selected = Vec::new();
    for workload in workloads {
        let names = specs(template(workload)).map(|spec| meta::str_at(spec, &["name"]));
        let (named, others): (Vec<_>, Vec<_>) =
            names.partition(|name| labels.is_empty() || labels.iter().any(|label| label == name));
        if let Some(name) = named.first() {
            if !others.is_empty() {
                eprintln!("warning: this also applies to {}, in the same pod as {name}", others.join(", "));
            }
            selected.push(workload.clone());
        }
    }
    selected
}

/// The live workloads, without those of `run`.
async fn list_deployed(objects: &Objects) -> anyhow::Result<Vec<Value>> {
    Ok(objects.list(&WORKLOADS).await?.into_iter().filter(|workload| !is_one_off(workload)).collect())
}

pub async fn stop(objects: &Objects, args: &StopArgs) -> anyhow::Result<()> {
    let workloads = select(&list_deployed(objects).await?, &args.services);
    let pods = objects.list(&["Pod"]).await?;
    for workload in workloads.iter().filter(|workload| !is_finished(workload)) {
        previous_nodes::record(objects, workload, &pods).await?;
    }

    halt(objects, &workloads, args.timeout, args.waiting).await
}

/// The dependencies that have `restart: true`.
pub fn restarts_with(workload: &Value) -> impl Iterator<Item = &str> {
    meta::annotation(workload, RESTARTS_WITH_ANNOTATION).unwrap_or_default().split_terminator(',')
}

pub async fn restart(objects: &Objects, args: &StopArgs) -> anyhow::Result<()> {
    let mut names: Vec<_> = args.services.iter().map(|name| dns_label(name)).collect();
    for stage in in_stages(&list_deployed(objects).await?) {
        for workload in &stage {
            if args.services.is_empty() || restarts_with(workload).any(|other| names.iter().any(|name| name == other)) {
                names.extend(containers::of_pod(template(workload)).map(|container| container.service));
            }
        }

        let is_wanted = |container: &Container| names.contains(&container.service);
        let wanted =
            stage.iter().filter(|workload| containers::of_pod(template(workload)).any(|found| is_wanted(&found)));
        let pods = objects.list(&["Pod"]).await?;
        try_join_all(
            wanted.map(|workload| restart_containers(objects, workload, &pods, is_wanted, args.timeout, args.waiting)),
        )
        .await?;
    }
    previous_nodes::clear(objects).await
}

/// Restarts containers of a live workload in place, or else stops and starts the whole workload.
pub async fn restart_containers(
    objects: &Objects,
    workload: &Value,
    pods: &[Value],
    is_wanted: impl Fn(&Container) -> bool,
    timeout: Option<u64>,
    waiting: WaitArgs,
) -> anyhow::Result<()> {
    let mut is_done = kind(workload) != "Job" && !is_stopped(workload);
    for pod in pods.iter().filter(|pod| service(pod) == service(workload)) {
        is_done = is_done && in_place::restart(objects, pod, &is_wanted, timeout).await?;
    }
    if is_done {
        return Ok(());
    }

    previous_nodes::record(objects, workload, pods).await?;
    halt(objects, std::slice::from_ref(workload), timeout, waiting).await?;
    resume_all(objects, std::slice::from_ref(workload), Condition::Started, waiting).await
}

pub async fn start(objects: &Objects, args: &StartArgs) -> anyhow::Result<()> {
    let live_workloads = list_deployed(objects).await?;
    let mut workloads = select(&live_workloads, &args.services);
    ensure!(
        !workloads.is_empty(),
        "there is no such service to start in the project {}; run `skiff compose up`",
        objects.project
    );

    for other in in_stages(&live_workloads).into_iter().flatten().rev() {
        if !workloads.contains(&other)
            && workloads.iter().flat_map(dependencies).any(|(name, _)| name == service(&other))
        {
            workloads.push(other);
        }
    }

    let goal = if args.wait { Condition::Healthy } else { Condition::Started };
    resume_all(objects, &workloads, goal, args.waiting).await?;
    previous_nodes::clear(objects).await
}

/// The merge patch that stops a workload, or with `false` reverts that.
fn stop_patch(workload: &Value, stops: bool) -> Value {
    let before = meta::annotation(workload, STOPPED).and_then(|count| count.parse().ok());
    let replicas = workload["spec"]["replicas"].as_u64().filter(|count| *count > 0).or(before).unwrap_or(0);
    let spec = match kind(workload) {
        "Job" => json!({"suspend": stops}),
        "DaemonSet" => json!({"template": {"spec": {"nodeSelector": {STOPPED: stops.then_some("true")}}}}),
        _ => json!({"replicas": if stops { 0 } else { replicas }}),
    };
    json!({"metadata": {"annotations": {STOPPED: stops.then(|| replicas.to_string())}}, "spec": spec})
}

/// Changes a new workload so that it waits for `start`.
pub fn mark_stopped(workload: &mut Value) {
    let patch = stop_patch(workload, true);
    workload["metadata"]["annotations"][STOPPED] = patch["metadata"]["annotations"][STOPPED].clone();
    match kind(workload) {
        "Job" => workload["spec"]["suspend"] = true.into(),
        "DaemonSet" => workload["spec"]["template"]["spec"]["nodeSelector"][STOPPED] = "true".into(),
        _ => workload["spec"]["replicas"] = 0.into(),
    }
}

/// Stops workloads, each before those that it depends on, and waits until their containers have ended.
pub async fn halt(
    objects: &Objects,
    workloads: &[Value],
    timeout: Option<u64>,
    waiting: WaitArgs,
) -> anyhow::Result<()> {
    for stage in in_stages(workloads).iter().rev() {
        for workload in stage.iter().filter(|workload| !is_finished(workload)) {
            objects.merge(workload, &stop_patch(workload, true)).await?;
        }

        let poller = waiting.poller();
        let mut step = None;
        loop {
            let mut pods = objects.list(&["Pod"]).await?;
            pods.retain(|pod| stage.iter().any(|workload| service(workload) == service(pod)));
            pods.retain(|pod| {
                meta::is_being_deleted(pod)
                    || !matches!(meta::str_at(pod, &["status", "phase"]), "Succeeded" | "Failed")
            });
            let Some(name) = pods.first().map(service) else { break };

            ensure!(
                !poller.has_expired(),
                "{name} is still terminating, perhaps on an unreachable node; run the command again later"
            );
            step.get_or_insert_with(|| waiting.progress.step(format!("stopping {name}")));

            // With 0, the object would be gone before the container.
            if let Some(seconds) = timeout.map(|seconds| seconds.max(1)) {
                let has_longer_grace =
                    |pod: &&Value| pod["metadata"]["deletionGracePeriodSeconds"].as_u64() > Some(seconds);
                for pod in pods.iter().filter(has_longer_grace) {
                    objects.delete_with(pod, &json!({"gracePeriodSeconds": seconds})).await?;
                }
            }
            poller.pause().await;
        }
    }
    Ok(())
}

async fn resume_all(objects: &Objects, workloads: &[Value], until: Condition, waiting: WaitArgs) -> anyhow::Result<()> {
    for workload in in_stages(workloads).iter().flatten() {
        for (name, condition) in dependencies(workload) {
            if let Some(other) = workloads.iter().find(|other| service(other) == name) {
                waiting.until(objects, other, condition).await?;
            }
        }

        let Some(live) = objects.get(workload).await? else { continue };
        let pods = objects.list(&["Pod"]).await?;
        if is_finished(&live) {
            previous_nodes::record(objects, &live, &pods).await?;
            waiting.remove(objects, std::slice::from_ref(&live)).await?;
            objects.apply(&new_job(&live), false).await?;
        } else {
            resume(objects, &live).await?;
            replace_exited(objects, &live, &pods).await?;
        }
    }

    for workload in workloads {
        waiting.until(objects, workload, until).await?;
    }
    Ok(())
}

/// Reverts `stop`.
pub async fn resume(objects: &Objects, live: &Value) -> anyhow::Result<()> {
    if is_stopped(live) {
        objects.merge(live, &stop_patch(live, false)).await?;
    }
    Ok(())
}

/// Like [`resume`], unless the workload that was just applied has no replicas.
pub async fn resume_as(objects: &Objects, live: &Value, applied: &Value) -> anyhow::Result<()> {
    let mut live = live.clone();
    if is_stopped(&live) && !is_stopped(applied) && applied["spec"]["replicas"] == 0 {
        meta::set_annotation(&mut live, STOPPED, "0");
    }
    resume(objects, &live).await
}

/// Runs the workload's containers again that have exited and will not restart.
pub async fn replace_exited(objects: &Objects, workload: &Value, pods: &[Value]) -> anyhow::Result<()> {
    for pod in pods.iter().filter(|pod| service(pod) == service(workload) && kind(workload) != "Job") {
        if !in_place::restart(objects, pod, |container| container.final_exit_code().is_some(), Some(0)).await? {
            objects.delete(pod).await?;
        }
    }
    Ok(())
}

/// A copy of a Job, without what the cluster has added.
fn new_job(live: &Value) -> Value {
    let mut pod = template(live).clone();
    if let Some(labels) = pod["metadata"]["labels"].as_object_mut() {
        labels.retain(|key, _| key.contains("compose.skiff.dev/"));
    }

    let mut job = json!({"apiVersion": "batch/v1", "kind": "Job", "spec": {"template": pod}});
    for (part, keys) in
        [("metadata", ["name", "labels", "annotations"]), ("spec", ["parallelism", "completions", "backoffLimit"])]
    {
        for (key, value) in keys.into_iter().filter_map(|key| Some((key, live[part].get(key)?))) {
            job[part][key] = value.clone();
        }
    }
    if let Some(Value::Object(annotations)) = job["metadata"].get_mut("annotations") {
        annotations.shift_remove(STOPPED);
    }
    job
}
