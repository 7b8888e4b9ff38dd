//! Tests a new store member joining over a slow link that repeatedly fails. The snapshot transfer must complete with
//! little retransmission.

use crate::cluster::{CLIENT_PORT, Cluster, OUTSIDE, slot, wait_until};
use crate::network::{self, LinkLimit};
use crate::workload::write_large_values;
use crate::{client, members};
use anyhow::{Context as _, ensure};
use skiff_proto::etcd::etcdserverpb as pb;
use skiff_proto::etcd::etcdserverpb::kv_client::KvClient;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

const MEGABYTES: u64 = 110;
const LINK: LinkLimit = LinkLimit { kbit: 160_000, queue_ms: 50 };
/// Bytes lost per failure: data in flight, plus the partial record that a killed receiver truncates.
const LOST_PER_FAILURE: u64 = 5 << 20;
const WAIT: Duration = Duration::from_secs(20);

pub fn over_a_link_that_breaks() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(1)?;
    let leader = members::wait_for_leader(&cluster)?;

    // Write many versions of one key. History is retained, so all of them are in the snapshot.
    write_large_values(&cluster, MEGABYTES)?;
    network::slow(&cluster.host, &leader, Some(LINK))?;
    let joiner = slot(1);
    cluster.join(&joiner)?;
    let leader_address = cluster.address(&leader)?;
    let joiner_address = cluster.address(&joiner)?;

    let sent = || metric(&cluster, &leader, "skiff_store_snapshot_sent_bytes_total");
    let broken = || metric(&cluster, &leader, "skiff_store_snapshots_broken_total");

    let mut breaks = 0;
    for part in 1..=4 {
        wait_until("more of the snapshot is sent", WAIT, || Ok(sent()? > part * 20_000_000))?;
        let before = broken()?;
        if part % 2 == 0 {
            cluster.kill(&joiner)?;
        } else {
            network::reset_connections_from(&cluster.host, &joiner, &[leader_address])?;
            network::reset_connections_from(&cluster.host, &leader, &[joiner_address])?;
        }
        wait_until("the transfer is broken off", WAIT, || Ok(broken()? > before))?;
        breaks += 1;
        network::reset_connections_from(&cluster.host, &joiner, &[])?;
        network::reset_connections_from(&cluster.host, &leader, &[])?;
        cluster.restart(&joiner)?;
    }

    let applied = |name: &str| metric(&cluster, name, "skiff_store_applied_index");
    let has_caught_up = || Ok(applied(&joiner).unwrap_or(0) >= applied(&leader)?);
    wait_until("the new member has caught up", WAIT, has_caught_up)?;

    let size = metric(&cluster, &leader, "skiff_store_bytes")?;
    let resumed = metric(&cluster, &leader, "skiff_store_snapshot_resumed_bytes_total")?;
    let sent = sent()?;
    let completed = metric(&cluster, &leader, "skiff_store_snapshots_sent_total")?;
    println!(
        "  {size} bytes of state; {sent} bytes sent in {breaks} interrupted attempts and {completed} complete; {resumed} resumed"
    );
    ensure!(size > 100_000_000 && resumed > size / 5, "{size} bytes of state, {resumed} resumed");
    ensure!(sent < size + size / 10 + breaks * LOST_PER_FAILURE, "{sent} bytes sent for a state of {size}");
    cluster.check_exits()?;
    let _ = network::slow(&cluster.host, &leader, None);

    // Both members have the same data.
    let request = || pb::RangeRequest { key: "w/much".into(), serializable: true, ..Default::default() };
    let read = |name: &str| -> anyhow::Result<_> {
        let address = cluster.address(name)?;
        members::run_in(&cluster, OUTSIDE, async || {
            let response = client::within(WAIT, KvClient::new(client::channel(address)?).range(request())).await?;
            Ok(response.kvs)
        })
    };
    ensure!(read(&joiner)? == read(&leader)?, "the new member reads something else");

    cluster.wait_until_quiet()
}

/// A number from a member's `/metrics`.
fn metric(cluster: &Cluster, name: &str, metric: &str) -> anyhow::Result<u64> {
    let address = cluster.address(name)?;
    let text = members::run_in(cluster, OUTSIDE, async || {
        let fetch = async {
            let mut stream = tokio::net::TcpStream::connect((address, CLIENT_PORT)).await?;
            stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: skiff\r\nConnection: close\r\n\r\n").await?;
            let mut text = String::new();
            stream.read_to_string(&mut text).await.map(|_| text)
        };
        Ok(tokio::time::timeout(Duration::from_secs(5), fetch).await??)
    })?;
    let value = text.lines().find_map(|line| line.strip_prefix(metric)?.strip_prefix(' '));
    value.with_context(|| format!("{name} does not report {metric}"))?.trim().parse().context("its value")
}
