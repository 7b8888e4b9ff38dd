//! Tests automatic renewal of the cluster's TLS certificates, with lifetimes of seconds. The cluster must keep working
//! through several renewals.

use crate::json::is_ready;
use crate::local::{Local, block_on, text, until};
use crate::pods;
use anyhow::{Context as _, ensure};
use nix::sys::signal::Signal;
use skiff_json::json;
use skiff_local::Direction;
use skiff_machine::local_cluster::LocalCluster;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// Long enough for a busy machine to connect before a certificate expires.
const LIFE: Duration = Duration::from_secs(16);

/// Servers and agents renew at half their lifetime without causing an election. Cut connections reconnect with the
/// current certificate. An agent that was suspended past its certificate's expiry is readmitted by its key.
pub fn renewal() -> anyhow::Result<()> {
    let local = Local::new("certificates")?;
    let mut up = local.command(&["up", "--servers", "3", "--agents", "2", "--dir", local.dir()]);
    up.env("SKIFF_CERTIFICATE_LIFE", "16s");
    let output = up.output()?;
    ensure!(output.status.success(), "{}", text(&output.stderr));
    let started = Instant::now();

    crate::busybox::image(&local)?;
    let cluster = local.cluster()?;
    let node_certificate = |node: &str| std::fs::read_to_string(local.dir.join(node).join("agent/node.crt"));

    block_on(async {
        pods::start(&cluster.api, &pods::web("steady", "a1")).await?;
        // Every request uses a new connection, so an expired certificate would fail it.
        let mut seen = BTreeSet::new();
        let mut failed = Vec::new();
        let term = term(&cluster).await?;
        while seen.len() < 3 || started.elapsed() < 2 * LIFE {
            if let Err(error) = cluster.api.get("/api/v1/nodes").await {
                failed.push(format!("{error:#}"));
            }
            seen.insert(node_certificate("a1")?);
            ensure!(started.elapsed() < 6 * LIFE, "a1 had {} certificates in {:?}", seen.len(), started.elapsed());
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        ensure!(failed.is_empty(), "requests failed: {failed:?}");
        let now = self::term(&cluster).await?;
        ensure!(now == term, "an election was held in the calm: term {term} became {now}");

        until("both nodes are Ready", || async {
            let nodes = cluster.api.get("/api/v1/nodes").await?;
            Ok(crate::json::items(&nodes).filter(|n| is_ready(n)).count() == 2)
        })
        .await?;
        local.run(&["exec", "steady", "--", "true"])?;

        // The servers' initial certificates have expired, so all new peer connections use renewed ones.
        let leader = cluster.leader().await?;
        let mut followers = ["s1", "s2", "s3"].into_iter().filter(|s| *s != leader);
        let cut = followers.next().context("a follower")?;
        let restarted = followers.next().context("another")?;
        cluster.host.cut(cut, Direction::Both)?;
        create_config_map(&cluster, "while-cut").await?;

        // Longer than the idle connection timeout.
        tokio::time::sleep(Duration::from_secs(6)).await;
        cluster.host.heal(cut)?;
        until("the server that was cut off has caught up", || async {
            cluster.has(cut, &config_map_path("while-cut"))
        })
        .await?;
        cluster.host.kill(restarted, Signal::SIGKILL)?;
        create_config_map(&cluster, "while-dead").await?;
        cluster.host.restart(restarted)?;
        until("the server that was killed has caught up", || async {
            cluster.has(restarted, &config_map_path("while-dead"))
        })
        .await?;

        // Suspend it for longer than its certificate's lifetime.
        let before = node_certificate("a2")?;
        cluster.host.kill("a2", Signal::SIGSTOP)?;
        tokio::time::sleep(LIFE + Duration::from_secs(2)).await;
        cluster.host.kill("a2", Signal::SIGCONT)?;
        until("a2 has another certificate and is Ready", || async {
            let node = cluster.api.get("/api/v1/nodes/a2").await?;
            Ok(is_ready(&node) && node_certificate("a2")? != before)
        })
        .await?;

        pods::start(&cluster.api, &pods::web("again", "a2")).await?;
        local.run(&["exec", "again", "--", "true"]).map(drop)
    })?;

    local.wait_until_quiet()
}

/// The leader's term, from its Lease.
async fn term(cluster: &LocalCluster) -> anyhow::Result<u64> {
    let lease = cluster.api.get(skiff_types::keys::LEADER_LEASE).await?;
    lease["spec"]["leaseTransitions"].as_u64().context("the leader's lease names its term")
}

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

fn config_map_path(name: &str) -> String {
    format!("{CONFIG_MAPS}/{name}")
}

async fn create_config_map(cluster: &LocalCluster, name: &str) -> anyhow::Result<()> {
    let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
    cluster.api.post(CONFIG_MAPS, &object).await?;
    Ok(())
}
