//! Tests local clusters on one host: two running side by side, recovery after a reboot, and restart of a dead process.

use crate::json::is_ready;
use crate::local::{Local, block_on, text_of, until, wait_until};
use crate::pods;
use anyhow::{Context as _, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use skiff_json::json;

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";

/// Two clusters are isolated from each other. One loses all its processes, as in a reboot. `up` restores it with its
/// state, and the other is unaffected.
pub fn side_by_side_and_restart() -> anyhow::Result<()> {
    let first_cluster = Local::up("side-1", 1, 1)?;
    let second_cluster = Local::up("side-2", 1, 1)?;
    for (local, name) in [(&first_cluster, "first"), (&second_cluster, "second")] {
        crate::busybox::image(local)?;
        let yaml = format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: {name}}}\n");
        local.run(&["apply", "-f", &local.file("own.yaml", yaml)?])?;
        let cluster = local.cluster()?;
        block_on(async {
            cluster.api.post(DEPLOYMENTS, &pods::deployment(name, 2)).await?;
            let ready = || async {
                let pods = pods::labelled(&cluster.api, name).await?;
                Ok(pods.len() == 2 && pods.iter().all(is_ready))
            };
            until(&format!("the pods of {name} are Ready"), ready).await
        })?;
    }

    ensure!(!first_cluster.run(&["get", "configmaps"])?.contains("second"), "one cluster sees the other's objects");
    let before = pods::processes("second");
    let other_processes = pods::processes("first");
    let node_uids = second_cluster.run(&["get", "nodes", "-o", "jsonpath={.items[*].metadata.uid}"])?;

    let supervisor = second_cluster.cluster()?.host.status()?.pid;
    kill(Pid::from_raw(supervisor), Signal::SIGKILL)?;
    wait_until("every process of the cluster has ended", || Ok(pods::processes("second").is_empty()))?;
    let error = second_cluster.expect_failure(&["status", "--dir", second_cluster.dir()])?;
    ensure!(error.contains("skiff up"), "status of a dead cluster should give the next step: {error}");
    second_cluster.run(&["up", "--servers", "1", "--agents", "1", "--dir", second_cluster.dir()])?;

    ensure!(second_cluster.run(&["get", "configmaps"])?.contains("second"), "the object from before is lost");
    let again = second_cluster.run(&["get", "nodes", "-o", "jsonpath={.items[*].metadata.uid}"])?;
    ensure!(again == node_uids, "the node is another one: {node_uids} and now {again}");
    wait_until("the pods run again", || Ok(pods::processes("second").len() == 2))?;
    ensure!(pods::processes("second").iter().all(|pid| !before.contains(pid)), "a process survived its own end");

    let cluster = second_cluster.cluster()?;
    block_on(async {
        let serve = || async {
            let pods = pods::labelled(&cluster.api, "second").await?;
            let restarted = |p: &skiff_json::Value| p["status"]["containerStatuses"][0]["state"]["running"].is_object();
            Ok(pods.len() == 2 && pods.iter().all(|p| is_ready(p) && restarted(p)))
        };
        until("the pods are Ready again", serve).await
    })?;

    // The status may predate the reboot, and a process exists before its agent has recorded the start.
    second_cluster.until(&["exec", "deployment/second", "--", "true"], |_| true)?;
    ensure!(pods::processes("first") == other_processes, "the other cluster's pods are other processes");

    first_cluster.wait_until_quiet()?;
    second_cluster.wait_until_quiet()
}

/// `status` reports dead processes, `status --restart` restarts them, and `up` starts any that are not running.
pub fn status_restarts(local: &Local) -> anyhow::Result<()> {
    let cluster = local.cluster()?;
    let line = |name: &str| -> anyhow::Result<String> {
        let status = local.run(&["status", "--dir", local.dir()])?;
        let line = status.lines().find(|l| l.starts_with(name)).map(str::to_owned);
        line.with_context(|| format!("{name} is not in:\n{status}"))
    };

    let kill_and_wait = |name: &str| {
        cluster.host.kill(name, Signal::SIGKILL)?;
        wait_until(&format!("{name} has ended"), || Ok(line(name)?.contains("killed by")))
    };

    ensure!(line("s1")?.contains("running") && line("a1")?.contains("a1.log"), "{}", line("s1")?);
    kill_and_wait("a1")?;
    let output = local.run(&["status", "--dir", local.dir(), "--restart", "a1"])?;
    ensure!(output.contains("restarted a1") && line("a1")?.contains("running"), "{output}");

    kill_and_wait("s1")?;
    let output = local.run(&["up", "--servers", "1", "--agents", "2", "--dir", local.dir()])?;
    ensure!(output.contains("s1 was not running"), "{output}");
    local.until(&["get", "nodes"], |nodes| nodes.matches(" Ready").count() == 2)?;

    let error = local.expect_failure(&["status", "--dir", local.dir(), "--restart", "a7"])?;
    ensure!(error.contains("a7"), "a name that is not there: {error}");

    block_on(async {
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "after"}});
        let created = cluster.api.post("/api/v1/namespaces/default/configmaps", &object).await?;
        ensure!(text_of(&created, "/metadata/name") == "after", "a write after the restart");
        cluster.api.delete("/api/v1/namespaces/default/configmaps/after", &json!({})).await?;
        Ok(())
    })
}
