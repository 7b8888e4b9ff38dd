//! Tests pod fencing: when a StatefulSet pod's node, agent or shim process is lost, a replacement starts elsewhere
//! promptly, and never while the original still runs.
//!
//! Each pod writes its UID many times a second to a file that all nodes share. Once a successor has written, its
//! predecessor must never write again.

use crate::json::is_ready;
use crate::local::{Local, block_on, text_of, until};
use crate::{busybox, pods};
use anyhow::{Context as _, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use skiff_client::Api;
use skiff_failover::fencing::FAILOVER;
use skiff_json::{Value, json};
use skiff_local::Direction;
use skiff_machine::local_cluster::LocalCluster;
use std::path::Path;
use std::time::{Duration, Instant};

const SETS: &str = "/apis/apps/v1/namespaces/default/statefulsets";
const POD: &str = "/api/v1/namespaces/default/pods/ledger-0";

pub fn one_at_a_time(local: &Local) -> anyhow::Result<()> {
    busybox::image(local)?;
    let cluster = local.cluster()?;
    let folder = local.dir.join("shared");
    std::fs::create_dir_all(&folder)?;
    block_on(async {
        cluster.api.post(SETS, &writer(&folder)).await?;
        let mut node = serves_after(&cluster.api, "").await?;

        for (what, inject) in FAULTS {
            let faulty_node = node.clone();
            let started = Instant::now();
            let heal = inject(&cluster, &faulty_node).await.with_context(|| format!("{what}: {faulty_node}"))?;
            node = serves_after(&cluster.api, &faulty_node).await.with_context(|| format!("{what}: {faulty_node}"))?;
            let took = started.elapsed();
            eprintln!("{what}: serves on {node} after {:.1} s", took.as_secs_f64());
            ensure!(took > Duration::from_secs(5), "{what}: the old pod may still have been running: {took:?}");
            heal(&cluster, &faulty_node)?;
            let path = format!("/api/v1/nodes/{faulty_node}");
            until("the node is Ready", || async { Ok(is_ready(&cluster.api.get(&path).await?)) }).await?;
        }

        helper_alone(&cluster.api, &folder).await?;
        let writers = || count_sequential_writers(&std::fs::read_to_string(folder.join("ledger"))?);
        until("the last one writes", || async { Ok(writers()? > FAULTS.len()) }).await?;
        ensure!(writers()? == FAULTS.len() + 1, "{} have written", writers()?);

        cluster.api.delete(&format!("{SETS}/ledger"), &json!({})).await?;
        until("the pod is gone", || async { Ok(pods::labelled(&cluster.api, "ledger").await?.is_empty()) }).await
    })
}

type Heal = fn(&LocalCluster, &str) -> anyhow::Result<()>;
type Fault = for<'a> fn(&'a LocalCluster, &'a str) -> futures_util::future::LocalBoxFuture<'a, anyhow::Result<Heal>>;

const FAULTS: [(&str, Fault); 3] = [
    ("cut off, and the leader is killed", |cluster, node| {
        Box::pin(async move {
            cluster.host.cut(node, Direction::Both)?;
            let leader = cluster.leader().await?;
            cluster.host.kill(&leader, Signal::SIGKILL)?;
            cluster.host.restart(&leader)?;
            Ok((|cluster, node| cluster.host.heal(node)) as Heal)
        })
    }),
    // The helper freezes the pod when the agent stops renewing its lease.
    ("the agent is stopped", |cluster, node| {
        Box::pin(async move {
            cluster.host.kill(node, Signal::SIGSTOP)?;
            Ok((|cluster, node| cluster.host.kill(node, Signal::SIGCONT)) as Heal)
        })
    }),
    ("the agent and the pod's helper are stopped", |cluster, node| {
        Box::pin(async move {
            let uid = text_of(&cluster.api.get(POD).await?, "/metadata/uid").to_owned();
            let helper = helper_of(&uid).context("the pod's helper")?;
            cluster.host.kill(node, Signal::SIGSTOP)?;
            kill(helper, Signal::SIGSTOP)?;
            Ok((|cluster, node| {
                stopped_helpers().into_iter().try_for_each(|helper| kill(helper, Signal::SIGCONT))?;
                cluster.host.kill(node, Signal::SIGCONT)
            }) as Heal)
        })
    }),
];

/// The node is healthy, so nothing is moved. A stopped helper receives no renewals, so the pod is frozen, and the same
/// process resumes with the helper.
async fn helper_alone(api: &Api, folder: &Path) -> anyhow::Result<()> {
    let uid = text_of(&api.get(POD).await?, "/metadata/uid").to_owned();
    let helper = helper_of(&uid).context("the pod's helper")?;
    let writes = async || {
        let size = || std::fs::metadata(folder.join("ledger")).map(|file| file.len());
        let before = size()?;
        tokio::time::sleep(Duration::from_secs(1)).await;
        anyhow::Ok(size()? > before)
    };

    kill(helper, Signal::SIGSTOP)?;
    let frozen = until("the pod of a stopped helper is frozen", || async { Ok(!writes().await?) }).await;
    kill(helper, Signal::SIGCONT)?;
    frozen?;
    until("it resumes", &writes).await?;
    let pod = api.get(POD).await?;
    ensure!(pod["status"]["containerStatuses"][0]["restartCount"] == 0, "it was restarted");
    ensure!(helper_of(&uid) == Some(helper), "it has another sandbox");
    Ok(())
}

/// Waits until the pod is Ready on another node, and returns that node.
async fn serves_after(api: &Api, node: &str) -> anyhow::Result<String> {
    let elsewhere = |pod: &Value| is_ready(pod) && pods::is_leased(pod) && text_of(pod, "/spec/nodeName") != node;
    until("it serves elsewhere", || async { Ok(pods::labelled(api, "ledger").await?.iter().any(elsewhere)) }).await?;
    Ok(text_of(&api.get(POD).await?, "/spec/nodeName").to_owned())
}

fn writer(folder: &Path) -> Value {
    let uid = json!({"name": "UID", "valueFrom": {"fieldRef": {"fieldPath": "metadata.uid"}}});
    json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "ledger"},
        "spec": {
            "replicas": 1, "serviceName": "ledger", "selector": {"matchLabels": {"app": "ledger"}},
            "template": {
                "metadata": {"labels": {"app": "ledger"}, "annotations": {FAILOVER: "fence"}},
                "spec": {
                    "terminationGracePeriodSeconds": 1,
                    "containers": [{
                        "name": "writer", "image": busybox::IMAGE, "env": [uid],
                        "command": ["sh", "-c", "while echo $UID >> /shared/ledger; do usleep 5000; done"],
                        "volumeMounts": [{"name": "shared", "mountPath": "/shared"}],
                    }],
                    "volumes": [{"name": "shared", "hostPath": {"path": folder}}],
                },
            },
        },
    })
}

/// The number of writers. Fails if their writes interleave.
fn count_sequential_writers(ledger: &str) -> anyhow::Result<usize> {
    let mut writers: Vec<&str> = Vec::new();
    for line in ledger.lines() {
        if writers.last() != Some(&line) {
            ensure!(!writers.contains(&line), "{line} wrote again after {:?}", writers.last());
            writers.push(line);
        }
    }
    Ok(writers.len())
}

/// Every process with the fields of its `stat`.
fn processes() -> impl Iterator<Item = (i32, String)> {
    let ids = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let ids = ids.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    ids.filter_map(|pid| Some((pid, std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)))
}

/// The process that is the parent of a pod's containers.
fn helper_of(uid: &str) -> Option<Pid> {
    let needle = format!("UID={uid}\0");
    let is_in_pod = |pid: i32| {
        let environ = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        String::from_utf8_lossy(&environ).contains(&needle)
    };
    let parents = processes().filter(|(pid, _)| is_in_pod(*pid));
    let parents = parents.filter_map(|(_, stat)| stat.rsplit_once(") ")?.1.split(' ').nth(1)?.parse::<i32>().ok());
    let is_helper =
        |pid: &i32| std::fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|c| c.trim() == "skiff-pod");
    parents.into_iter().find(is_helper).map(Pid::from_raw)
}

fn stopped_helpers() -> Vec<Pid> {
    processes().filter(|(_, stat)| stat.contains("(skiff-pod) T")).map(|(pid, _)| Pid::from_raw(pid)).collect()
}
