//! The steps of `skiff demo`, such as deploying, scaling, rolling out and killing the leader. Each acts on the cluster,
//! measures the effect and checks it.

use super::client::{DemoClient, now_ms};
use super::report::{DemoReport, step};
use super::traffic::{CLIENTS, INGRESS_CLIENT, between, through_ingress};
use super::writer::Writer;
use nix::sys::signal::Signal;
use skiff_client::Selector;
use skiff_client::kinds::{ConfigMap, Job, Pod, PodExt as _, ResourceExt as _};
use skiff_failover::fencing::LEASED;
use skiff_json::json;
use skiff_local::Direction;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(30);
/// The node to fail; no client runs on it.
const LOST_NODE: &str = "a3";
/// A pod of a StatefulSet.
const QUEUE: &str = "queue-0";
/// The maximum time for an in-flight request to fail.
const REQUEST_TIMEOUT_MS: u64 = 1000;
fn count_distinct(values: impl Iterator<Item = impl Ord>) -> u64 {
    values.collect::<std::collections::BTreeSet<_>>().len() as u64
}

pub async fn deploy(demo: &DemoClient<'_>, report: &mut DemoReport) -> anyhow::Result<()> {
    step("an image built from this binary; a Deployment of 3 and a Service, applied through the API");
    let started_at = Instant::now();
    crate::demo_image::upload(demo.api).await?;
    report.time("image built and uploaded to the cluster", started_at.elapsed(), None);

    demo.apply(include_str!("../../../../../manifests/demo/web.yaml")).await?;
    demo.apply(include_str!("../../../../../manifests/demo/keeper.yaml")).await?;
    demo.apply(include_str!("../../../../../manifests/demo/queue.yaml")).await?;
    let elapsed =
        demo.until("3 pods of web are Ready", TIMEOUT, || async { Ok(demo.ready_web().await?.len() == 3) }).await?;
    report.time("Deployment of 3 Ready (image fetched by every node)", elapsed, None);

    let pods = demo.ready_web().await?;
    report.exactly("nodes that the 3 pods are spread over", count_distinct(pods.iter().map(Pod::node_name)), 3);
    Ok(())
}

pub async fn start_traffic(demo: &DemoClient<'_>, report: &mut DemoReport) -> anyhow::Result<()> {
    step("two client pods send 200 requests a second to web.default.svc.cluster.local, and one 100 to an Ingress");
    demo.apply(include_str!("../../../../../manifests/demo/clients.yaml")).await?;
    demo.apply(include_str!("ingress.yaml")).await?;
    for client in CLIENTS.into_iter().chain([INGRESS_CLIENT]) {
        demo.until("the client is running", TIMEOUT, || async { Ok(demo.pod(client).await?.is_ready()) }).await?;
    }

    let start_ms = now_ms();
    let is_served = || async { Ok(between(demo, start_ms, now_ms()).await?.ok > 200) };
    demo.until("the clients have 200 responses", TIMEOUT, is_served).await?;
    let is_routed = || async { Ok(through_ingress(demo, start_ms, now_ms()).await?.ok > 0) };
    demo.until("the Ingress serves", TIMEOUT, is_routed).await?;

    let traffic = between(demo, start_ms, now_ms()).await?;
    report.check(
        "requests by DNS name through the Service IP succeed",
        traffic.ok > 200,
        format!("{} responses", traffic.ok),
    );
    report.exactly("nodes that respond", traffic.nodes().len() as u64, 3);
    report_failures(report, "requests failed in steady state", &traffic);
    Ok(())
}

fn report_failures(report: &mut DemoReport, label: &str, traffic: &super::traffic::Traffic) {
    report.exactly(label, traffic.failed, 0);
    if traffic.failed > 0 {
        outln!("         {}", traffic.describe_errors());
    }
}

pub async fn scale(demo: &DemoClient<'_>, report: &mut DemoReport) -> anyhow::Result<()> {
    step("scaling from 3 to 6 under traffic");
    let start_ms = now_ms();
    demo.patch_deployment(json!({"spec": {"replicas": 6}})).await?;
    let elapsed = demo.until("6 pods are Ready", TIMEOUT, || async { Ok(demo.ready_web().await?.len() == 6) }).await?;
    report.time("scaled to 6, all Ready", elapsed, None);
    tokio::time::sleep(Duration::from_millis(1200)).await;
    report_failures(report, "requests failed while scaling", &between(demo, start_ms, now_ms()).await?);
    Ok(())
}

pub async fn roll_out(demo: &DemoClient<'_>, report: &mut DemoReport) -> anyhow::Result<()> {
    step("a rolling update to version 2 under traffic");
    let start_ms = now_ms();
    let patch = json!({"spec": {"template": {"spec": {"containers": [{"name": "web", "env": [{"name": "VERSION", "value": "2"}]}]}}}});
    demo.patch_deployment(patch).await?;

    let elapsed = demo.until("all 6 pods run version 2", TIMEOUT, || demo.is_rolled_out(6)).await?;
    report.time("rolled out to 6 new pods", elapsed, None);

    demo.until("the old pods are gone", TIMEOUT, || async { Ok(demo.pods("app=web").await?.len() == 6) }).await?;
    tokio::time::sleep(Duration::from_millis(1200)).await;
    let traffic = between(demo, start_ms, now_ms()).await?;
    report_failures(report, "requests failed during the rollout", &traffic);
    let responds = traffic.by.keys().any(|key| key.ends_with("/2"));
    report.check("version 2 responds", responds, if responds { "yes" } else { "no" });
    Ok(())
}

pub async fn kill_leader(demo: &DemoClient<'_>, report: &mut DemoReport) -> anyhow::Result<()> {
    step("kill -9 of the Raft leader during continuous writes");
    let leader = demo.cluster.leader().await?;
    let start_ms = now_ms();
    let writer = Writer::start(demo.cluster, "write");
    tokio::time::sleep(Duration::from_millis(1000)).await;

    let killed_at = Instant::now();
    demo.cluster.host.kill(&leader, Signal::SIGKILL)?;
    let next_write_at = writer.next_after(killed_at, TIMEOUT).await?;
    report.time(
        &format!("leader {leader} killed, next acknowledged write"),
        next_write_at - killed_at,
        Some(Duration::from_secs(3)),
    );

    tokio::time::sleep(Duration::from_millis(1500)).await;
    let acknowledged = writer.finish().await?;
    let list = demo.api.namespaced::<ConfigMap>("default").list(&Selector::ALL).await?;
    let stored_names: std::collections::BTreeSet<_> = list.iter().map(ConfigMap::name).collect();
    let lost = acknowledged.iter().filter(|write| !stored_names.contains(write.name.as_str())).count();
    report.count("writes acknowledged around the kill", acknowledged.len() as u64);
    report.exactly("acknowledged writes lost", lost as u64, 0);
    report_failures(report, "requests failed around the kill", &between(demo, start_ms, now_ms()).await?);

    demo.cluster.host.restart(&leader)?;
    demo.until("another server leads", TIMEOUT, || async { Ok(demo.cluster.leader().await? != leader) }).await?;
    Ok(())
}

fn is_on_lost_node(pod: &Pod) -> bool {
    pod.node_name() == Some(LOST_NODE)
}

fn restart_count(pod: &Pod) -> u64 {
    pod.container_statuses().first().map_or(0, |status| status.restart_count.unsigned_abs().into())
}

/// Runs a Job to completion.
pub async fn run_job(demo: &DemoClient<'_>, report: &mut DemoReport) -> anyhow::Result<()> {
    step("a Job of three pods, two at a time");
    demo.apply(include_str!("../../../../../manifests/demo/job.yaml")).await?;
    let jobs = demo.api.namespaced::<Job>("default");
    let status = || async { anyhow::Ok(jobs.get("once").await?.status.unwrap_or_default()) };
    let is_complete = || async { Ok(status().await?.completion_time.is_some()) };
    let elapsed = demo.until("the Job is complete", TIMEOUT, is_complete).await?;
    report.time("the Job is complete", elapsed, None);
    report.exactly("Job pods that succeeded", status().await?.succeeded.unwrap_or(0).try_into()?, 3);
    Ok(())
}

/// When a node was lost, and the processes that it had.
pub struct LostNode {
    lost_at: Instant,
    /// The PIDs of its `web` pods and of the bare pod, by pod name.
    processes: Vec<(String, Vec<i32>)>,
}

pub async fn lose_node(demo: &DemoClient<'_>, report: &mut DemoReport) -> anyhow::Result<LostNode> {
    step("kill -9 of a node's agent and a cut of its link");
    let host = &demo.cluster.host;
    for pod in ["keeper", QUEUE] {
        let runs_on_node = || async {
            let pod = demo.pod(pod).await?;
            Ok(pod.is_ready() && is_on_lost_node(&pod))
        };
        demo.until("the node's pods are running", TIMEOUT, runs_on_node).await?;
    }

    let is_leased = || async {
        let pod = demo.pod(QUEUE).await?;
        Ok(pod.condition(LEASED).is_some_and(|condition| condition.status == "True"))
    };
    demo.until("the StatefulSet's pod has a lease", TIMEOUT, is_leased).await?;

    let web = demo.ready_web().await?;
    let web: Vec<_> = web.iter().filter(|pod| is_on_lost_node(pod)).map(Pod::name).collect();
    report.check("pods of web ran on the node", !web.is_empty(), web.len().to_string());
    let processes = web.into_iter().chain(["keeper"]).map(|name| (name.to_owned(), processes_of(demo, name))).collect();

    let start_ms = now_ms();
    let lost_at = Instant::now();
    host.kill(LOST_NODE, Signal::SIGKILL)?;
    host.cut(LOST_NODE, Direction::Both)?;

    let withdrawal_revision = AtomicU64::new(0);
    let is_withdrawn = || async {
        let (nodes, revision) = demo.endpoint_nodes().await?;
        withdrawal_revision.store(revision, Ordering::Relaxed);
        Ok(!nodes.iter().any(|node| node == LOST_NODE))
    };
    demo.until("its endpoints are withdrawn", TIMEOUT, is_withdrawn).await?;
    report.time("node lost, its endpoints withdrawn", lost_at.elapsed(), Some(Duration::from_secs(2)));

    let withdrawal_revision = withdrawal_revision.into_inner();
    let is_applied = || async { demo.all_have_applied(withdrawal_revision, LOST_NODE).await };
    demo.until("the other nodes have applied the change", TIMEOUT, is_applied).await?;
    let applied_ms = now_ms();
    report.time("node lost, the other nodes' rules updated", lost_at.elapsed(), Some(Duration::from_secs(2)));

    let is_replaced = || async { Ok(demo.ready_web().await?.iter().filter(|pod| !is_on_lost_node(pod)).count() == 6) };
    demo.until("replacement pods are Ready", TIMEOUT, is_replaced).await?;
    report.time("node lost, replacement pods Ready", lost_at.elapsed(), Some(Duration::from_secs(3)));

    tokio::time::sleep(Duration::from_millis(REQUEST_TIMEOUT_MS + 1500)).await;
    let before = between(demo, start_ms, applied_ms).await?;
    report.count("requests failed until the endpoints were withdrawn", before.failed);
    let after = between(demo, applied_ms + 1, now_ms()).await?;
    report_failures(report, "requests failed once they were withdrawn", &after);

    let end_ms = now_ms();
    let has_settled = || async { Ok(through_ingress(demo, start_ms, end_ms).await?.settled_ms > end_ms) };
    demo.until("every request through the Ingress has ended", TIMEOUT, has_settled).await?;
    let proxied = through_ingress(demo, start_ms, end_ms).await?;
    report_failures(report, "requests failed through the Ingress, at any time", &proxied);
    Ok(LostNode { lost_at, processes })
}

/// Waits until the StatefulSet's pod serves from another node, checking continuously that it never runs twice. All
/// nodes' processes are visible on this host.
pub async fn fence(demo: &DemoClient<'_>, report: &mut DemoReport, lost: &LostNode) -> anyhow::Result<()> {
    step("a fenced StatefulSet: the lost node freezes its pod, then another node starts it");
    let ran_twice = AtomicBool::new(false);
    let has_moved = || async {
        let running = processes_of(demo, QUEUE).into_iter().filter(|pid| !is_frozen(*pid)).count();
        ran_twice.fetch_or(running > 1, Ordering::Relaxed);
        let pod = demo.pod(QUEUE).await?;
        Ok(pod.is_ready() && !is_on_lost_node(&pod))
    };
    demo.until("the StatefulSet's pod serves elsewhere", TIMEOUT, has_moved).await?;
    report.time(
        "node lost, the StatefulSet's pod serves elsewhere",
        lost.lost_at.elapsed(),
        Some(Duration::from_secs(8)),
    );

    let never_ran_twice = !ran_twice.into_inner();
    report.check("it never ran twice", never_ran_twice, if never_ran_twice { "yes" } else { "no" });
    Ok(())
}

pub async fn restore_node(demo: &DemoClient<'_>, report: &mut DemoReport, lost: &LostNode) -> anyhow::Result<()> {
    let host = &demo.cluster.host;
    step("the node recovers");
    let restored_at = Instant::now();
    host.heal(LOST_NODE)?;
    host.restart(LOST_NODE)?;

    let is_settled = || async {
        let pods = demo.pods("app=web").await?;
        let is_moved_pod_gone = processes_of(demo, QUEUE).len() == 1;
        Ok(pods.len() == 6
            && pods.iter().all(Pod::is_ready)
            && demo.pod("keeper").await?.is_ready()
            && is_moved_pod_gone)
    };
    demo.until("the replacement pods and the frozen pod are gone", TIMEOUT, is_settled).await?;
    report.time("node back, replacement pods removed, frozen pod killed", restored_at.elapsed(), None);

    let survivors = lost
        .processes
        .iter()
        .filter(|(name, pids_before)| !pids_before.is_empty() && processes_of(demo, name) == *pids_before);
    report.exactly("its other pods that were not restarted", survivors.count() as u64, lost.processes.len() as u64);
    Ok(())
}

/// Whether a process sleeps in the cgroup freezer: uninterruptibly with cgroup v1, in the delivery of signals with v2.
fn is_frozen(pid: i32) -> bool {
    let read = |file: &str| std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
    read("status").contains("State:\tD") || ["do_freezer_trap", "get_signal"].contains(&read("wchan").as_str())
}

/// Returns the host PIDs of the containers of this cluster's pods with this name.
fn processes_of(demo: &DemoClient<'_>, pod: &str) -> Vec<i32> {
    let cgroup = demo.cluster.host.cgroup("");
    let pod_variable = format!("POD_NAME={pod}\0");
    let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = processes.filter_map(|entry| entry.file_name().to_str().and_then(|name| name.parse::<i32>().ok()));

    let is_of_pod = |pid: &i32| {
        let environ = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        let command = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        String::from_utf8_lossy(&environ).contains(&pod_variable)
            && String::from_utf8_lossy(&command).contains("\0web\0")
    };
    let is_in_cluster =
        |pid: &i32| std::fs::read_to_string(format!("/proc/{pid}/cgroup")).is_ok_and(|text| text.contains(&cgroup));

    pids.filter(is_of_pod).filter(is_in_cluster).collect()
}

pub async fn kill_container(demo: &DemoClient<'_>, report: &mut DemoReport) -> anyhow::Result<()> {
    step("kill -9 of a container's process");
    let pods = demo.ready_web().await?;
    let name = pods.first().map(Pod::name).unwrap_or_default().to_owned();
    let pid = processes_of(demo, &name)
        .first()
        .copied()
        .ok_or_else(|| anyhow::anyhow!("no process of the pod {name} is visible"))?;

    let killed_at = Instant::now();
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), Signal::SIGKILL)?;

    let runs_again = || async {
        let pod = demo.pod(&name).await?;
        Ok(pod.is_ready() && restart_count(&pod) == 1)
    };
    demo.until("the container runs again", TIMEOUT, runs_again).await?;

    report.time("container killed, restarted in place and Ready", killed_at.elapsed(), None);
    let pod = demo.pod(&name).await?;
    report.exactly("its restart count", restart_count(&pod), 1);
    Ok(())
}
