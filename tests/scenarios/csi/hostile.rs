//! A driver that is mute, slow, loud, lies and crashes: it is named in an event, nothing is lost or left, and the node goes on.

use super::site::{Site, claim, pod};
use crate::local::wait_until;
use anyhow::ensure;
use nix::sys::signal::Signal;
use serde_json::json;
use std::fs;

/// The driver has a fault (`METHOD.HOW`) for as long as `work` takes.
fn with(site: &Site<'_>, fault: &str, work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let _ = fs::remove_file(site.pool.join("hanging"));
    fs::write(site.pool.join(fault), "")?;
    let done = work();
    fs::remove_file(site.pool.join(fault))?;
    done
}

fn hangs(site: &Site<'_>) -> anyhow::Result<()> {
    wait_until("the driver is called", || Ok(site.pool.join("hanging").exists()))
}

/// Kills a process of the cluster, and starts it again.
pub fn restart(site: &Site<'_>, name: &str) -> anyhow::Result<()> {
    let cluster = site.k.local.cluster()?;
    cluster.host.kill(name, Signal::SIGKILL)?;
    wait_until("it runs again", || cluster.host.restart(name).map(|_| true))
}

pub fn registrars(site: &Site<'_>) -> anyhow::Result<()> {
    let log = site.system.will_say("logs ds/disks", &["../up registered: false", "inline.test registered: true"])?;
    ensure!(!log.contains("other.test"), "a plugin of another sort is not ours to answer: {log}");
    site.k
        .will_say("get events -A --field-selector reason=FailedDriverRegistration", &["is no name of a driver"])
        .map(drop)
}

/// What these leave at the driver is found at the end.
pub fn controller(site: &Site<'_>) -> anyhow::Result<()> {
    site.create(&[claim("mean", "mean", json!({}))])?;
    site.told("mean", "made a smaller volume")?;
    site.k.run("delete pvc mean --timeout=60s")?;
    with(site, "CreateVolume.shouts", || {
        site.create(&[claim("loud", "moving", json!({}))])?;
        let said = site.told("loud", "[2Jloud")?;
        ensure!(!said.contains("\\u001b") && !said.contains(&"0".repeat(1000)), "{said}");
        site.k.run("delete pvc loud --timeout=60s").map(drop)
    })?;
    // The claim is deleted while its volume is being made, and the answer is lost.
    fs::write(site.pool.join("CreateVolume.crashes"), "")?;
    with(site, "CreateVolume.hangs", || {
        site.create(&[claim("slow", "moving", json!({}))])?;
        hangs(site)?;
        site.k.run("delete pvc slow --wait=false").map(drop)
    })?;
    site.k.until("get pvc", |all| !all.contains("slow"))?;
    ensure!(!site.pool.join("CreateVolume.crashes").exists(), "it has not crashed");
    Ok(())
}

pub fn node(site: &Site<'_>) -> anyhow::Result<()> {
    with(site, "NodePublishVolume.lies", || {
        site.create(&[pod("fooled", "a2", "files")])?;
        site.told("fooled", "nothing is mounted on the node")?;
        // The next time it mounts, and dies before it answers.
        Ok(fs::write(site.pool.join("NodePublishVolume.crashes"), "")?)
    })?;
    ensure!(site.within("fooled", "cat /data/file")? == "second");
    with(site, "NodeUnpublishVolume.lies", || {
        site.k.run("delete pod fooled --wait=false")?;
        site.told("fooled", "is said to be unmounted, and is not").map(drop)
    })?;
    site.k.until("get pods", |all| !all.contains("fooled"))?;

    // The agent dies between staging and publishing, and the pod is gone with its record when the next one comes.
    with(site, "NodePublishVolume.hangs", || {
        site.create(&[pod("held", "a1", "files")])?;
        hangs(site)?;
        site.create(&[pod("beside", "a1", "plain")])?;
        site.within("beside", "true")?;
        let uid = site.k.run("get pod held -o jsonpath={.metadata.uid}")?;
        site.k.run("delete pod held --force --grace-period=0")?;
        site.k.local.cluster()?.host.kill("a1", Signal::SIGSTOP)?;
        fs::remove_dir_all(site.k.local.dir.join("a1/agent/pods").join(uid))?;
        restart(site, "a1")
    })?;
    site.create(&[pod("last", "a2", "files")])?;
    ensure!(site.within("last", "cat /data/file")? == "second");
    Ok(())
}
