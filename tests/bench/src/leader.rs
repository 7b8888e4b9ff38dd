//! Leader failover benchmark: how long writes are unavailable after the leading control plane server is killed. The
//! killed server restarts and catches up before the next round, so each round starts with three eligible servers.

use super::cluster;
use super::samples::{ResultTable, Samples};
use crate::json::items;
use anyhow::{Context as _, ensure};
use nix::sys::signal::Signal;
use skiff_json::json;
use skiff_machine::commands::demo::client::DemoClient;
use skiff_machine::commands::demo::writer::Writer;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(30);
/// Gaps above this are printed individually; they exceed an election that needs no timeout.
const SLOW: Duration = Duration::from_millis(300);
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

pub async fn measure(runs: usize, table: &mut ResultTable) -> anyhow::Result<()> {
    let cluster = cluster("leader", 3, 0).await?;
    let world = DemoClient::new(&cluster);
    let mut gaps = Samples::default();
    let mut returns = Samples::default();
    let mut written = 0;
    let mut lost = 0;
    for round in 0..runs {
        let leader = cluster.leader().await?;
        let prefix = format!("round{round}");
        let writer = Writer::start(&cluster, &prefix);
        let warm = || async { Ok(writer.acknowledged().len() >= 20) };
        world.until("writes are acknowledged", TIMEOUT, warm).await?;
        let killed = Instant::now();
        cluster.host.kill(&leader, Signal::SIGKILL)?;
        let next = writer.next_after(killed, TIMEOUT).await.with_context(|| format!("kill {round}, of {leader}"))?;
        gaps.add(next - killed);
        if next - killed > SLOW {
            println!("    kill {round}, of {leader}: {} ms", (next - killed).as_millis());
        }
        let elected = || async { Ok(cluster.leader().await? != leader) };
        world.until("another server leads", TIMEOUT, elected).await?;
        let acknowledged = writer.finish().await?;
        let returned = Instant::now();
        cluster.host.restart(&leader)?;
        let last = acknowledged.last().map(|w| w.name.clone()).context("nothing was written")?;
        let caught_up = || async { cluster.has(&leader, &format!("{CONFIG_MAPS}/{last}")) };
        world.until(&format!("{leader} has caught up"), TIMEOUT, caught_up).await?;
        returns.add(returned.elapsed());
        let list = cluster.api.get(&format!("{CONFIG_MAPS}?labelSelector=writer%3D{prefix}")).await?;
        let there: BTreeSet<_> = items(&list).filter_map(|o| o["metadata"]["name"].as_str()).collect();
        written += acknowledged.len();
        lost += acknowledged.iter().filter(|w| !there.contains(w.name.as_str())).count();
        cluster.api.delete(&format!("{CONFIG_MAPS}?labelSelector=writer%3D{prefix}"), &json!({})).await?;
    }
    table.times("leader killed to next acknowledged write", &gaps);
    table.times("killed server restarted to caught up", &returns);
    table.once("acknowledged writes, and how many were lost", format!("{written}, {lost} lost"));
    cluster.host.shutdown()?;
    ensure!(lost == 0, "{lost} of {written} acknowledged writes were lost");
    Ok(())
}
