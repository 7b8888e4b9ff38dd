//! `skiff demo --storage`: pulls the plug under PostgreSQL, and checks that every acknowledged commit survives.

use super::client::DemoClient;
use super::guide::Guide;
use super::report::{DemoReport, step};
use crate::local_cluster::LocalCluster;
use anyhow::{Context as _, ensure};
use nix::sys::signal::Signal;
use skiff_client::kinds::{PodExt as _, ResourceExt as _};
use skiff_local::Direction;
use skiff_operations::storage;
use skiff_runtime::cgroup::Cgroup;
use skiff_storage::status::Health;
use std::process::Stdio;
use std::time::{Duration, Instant};
use tokio::io::AsyncWriteExt as _;

const TIMEOUT: Duration = Duration::from_secs(180);
const NODE: &str = "a3";
const POD: &str = "db-0";
/// The commits to wait for before the power cut.
const COMMITS_MIN: usize = 40;

pub async fn run(cluster: &LocalCluster, guide: &Guide, report: &mut DemoReport) -> anyhow::Result<()> {
    let mut demo = DemoClient::new(cluster);
    demo.pause = Duration::from_millis(100);

    guide.announce("Starting Ceph on the three nodes. The first run builds its image, which takes minutes.").await;
    step("images of PostgreSQL and Ceph, built from Debian's packages; `skiff storage enable`");
    let dockerfile = include_str!("../../../../../manifests/demo/storage/Dockerfile");
    skiff(cluster, &["build", "--push", "--tag", "skiff.local/demo-postgres:1", "-"], dockerfile).await?;
    outln!("{}", skiff(cluster, &["storage", "enable", "--size", "2Gi"], "").await?);

    guide.announce("PostgreSQL starts on node a3, with a replicated volume. Two clients log each commit.").await;
    step("PostgreSQL on a replicated volume, and two clients that log each commit");
    demo.apply(include_str!("../../../../../manifests/demo/storage/database.yaml")).await?;
    demo.until("the clients commit", TIMEOUT, || async { Ok(commits(&demo).await?.len() >= COMMITS_MIN) }).await?;
    ensure!(demo.pod(POD).await?.node_name() == Some(NODE), "the database does not run on {NODE}");

    guide
        .announce("Pulling the plug on a3. The volume is fenced and attached elsewhere, and PostgreSQL recovers.")
        .await;
    fail_over(&demo, report).await?;

    guide.announce("Node a3 returns, and Ceph brings its copy up to date.").await;
    step("the node returns");
    cluster.host.heal(NODE)?;
    cluster.host.restart(NODE)?;
    let is_healthy = || async { Ok(storage::status(demo.api).await?.health == Health::Healthy) };
    report.time(
        "node back, all data has three copies",
        demo.until("storage is healthy", TIMEOUT, is_healthy).await?,
        None,
    );
    Ok(())
}

async fn fail_over(demo: &DemoClient<'_>, report: &mut DemoReport) -> anyhow::Result<()> {
    step("a power cut of the database's node: its link is cut, and all its processes are killed");
    let cluster = demo.cluster;
    let cut = Instant::now();
    power_off(cluster)?;

    let has_moved = || async { demo.pod(POD).await.map(|pod| pod.is_ready() && pod.node_name() != Some(NODE)) };
    demo.until("the database runs elsewhere", TIMEOUT, has_moved).await?;
    report.time("power cut, the database is Ready on another node", cut.elapsed(), None);

    let before = commits(demo).await?.len();
    demo.until("the clients commit again", TIMEOUT, || async { Ok(commits(demo).await?.len() > before) }).await?;
    report.time("power cut, the next commit", cut.elapsed(), None);

    let acknowledged = commits(demo).await?;
    let stored = skiff(cluster, &["exec", POD, "--", "psql", "-Atc", "select id from commits"], "").await?;
    report.count("commits acknowledged", acknowledged.len() as u64);
    report.exactly(
        "acknowledged commits lost",
        acknowledged.iter().filter(|id| !stored.contains(*id)).count() as u64,
        0,
    );

    outln!("\n{}", skiff(cluster, &["timeline", &format!("node/{NODE}")], "").await?);
    Ok(())
}

fn power_off(cluster: &LocalCluster) -> anyhow::Result<()> {
    fn kill_all(cgroup: &Cgroup) {
        cgroup.kill();
        let entries = cgroup.dirs.iter().take(1).flat_map(|(_, dir)| std::fs::read_dir(dir)).flatten().flatten();
        for child in entries.filter(|entry| entry.path().is_dir()) {
            kill_all(&cgroup.child(&child.file_name().to_string_lossy()));
        }
    }

    cluster.host.cut(NODE, Direction::Both)?;
    cluster.host.kill(NODE, Signal::SIGKILL)?;
    kill_all(&Cgroup::base()?.child(&cluster.host.cgroup(NODE)));
    Ok(())
}

/// The IDs of the rows that the clients have logged as committed.
async fn commits(demo: &DemoClient<'_>) -> anyhow::Result<Vec<String>> {
    let mut ids = Vec::new();
    for pod in demo.pods("app=client").await? {
        let log = demo.log(pod.name()).await?;
        ids.extend(log.lines().filter_map(|line| line.strip_prefix("committed ")).map(String::from));
    }
    Ok(ids)
}

/// Runs a command as a user would, and returns its output.
async fn skiff(cluster: &LocalCluster, arguments: &[&str], input: &str) -> anyhow::Result<String> {
    let mut command = tokio::process::Command::from(skiff_base::process::self_command());
    command.args(arguments).env("KUBECONFIG", cluster.dir.join("kubeconfig"));

    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    child.stdin.take().context("the command has no stdin")?.write_all(input.as_bytes()).await?;
    let output = child.wait_with_output().await?;

    ensure!(output.status.success(), "`skiff {}` failed", arguments.join(" "));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
