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
    let demo = DemoClient::new(&cluster);

    let mut gaps = Samples::default();
    let mut catch_ups = Samples::default();
    let mut written = 0;
    let mut lost = 0;
    for round in 0..runs {
        let leader = cluster.leader().await?;
        let prefix = format!("round{round}");
        let writer = Writer::start(&cluster, &prefix);
        let is_warm = || async { Ok(writer.acknowledged().len() >= 20) };
        demo.until("writes are acknowledged", TIMEOUT, is_warm).await?;

        let killed_at = Instant::now();
        cluster.host.kill(&leader, Signal::SIGKILL)?;
        let next_write_at =
            writer.next_after(killed_at, TIMEOUT).await.with_context(|| format!("kill {round}, of {leader}"))?;
        gaps.add(next_write_at - killed_at);
        if next_write_at - killed_at > SLOW {
            println!("    kill {round}, of {leader}: {} ms", (next_write_at - killed_at).as_millis());
        }

        let is_elected = || async { Ok(cluster.leader().await? != leader) };
        demo.until("another server leads", TIMEOUT, is_elected).await?;
        let acknowledged = writer.finish().await?;

        let restarted_at = Instant::now();
        cluster.host.restart(&leader)?;
        let last_name = acknowledged.last().map(|write| write.name.clone()).context("nothing was written")?;
        let is_caught_up = || async { cluster.has(&leader, &format!("{CONFIG_MAPS}/{last_name}")) };
        demo.until(&format!("{leader} has caught up"), TIMEOUT, is_caught_up).await?;
        catch_ups.add(restarted_at.elapsed());

        let list = cluster.api.get(&format!("{CONFIG_MAPS}?labelSelector=writer%3D{prefix}")).await?;
        let stored: BTreeSet<_> = items(&list).filter_map(|object| object["metadata"]["name"].as_str()).collect();
        written += acknowledged.len();
        lost += acknowledged.iter().filter(|write| !stored.contains(write.name.as_str())).count();

        cluster.api.delete(&format!("{CONFIG_MAPS}?labelSelector=writer%3D{prefix}"), &json!({})).await?;
    }

    table.times("leader killed to next acknowledged write", &gaps);
    table.times("killed server restarted to caught up", &catch_ups);
    table.once("acknowledged writes, and how many were lost", format!("{written}, {lost} lost"));

    cluster.host.shutdown()?;
    ensure!(lost == 0, "{lost} of {written} acknowledged writes were lost");
    Ok(())
}
