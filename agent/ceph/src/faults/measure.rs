//! Measures the machine's daemons, their disks and clock, and its paths to the other storage machines.

use super::admin_socket::AdminSocket;
use super::path;
use super::pending::Pending;
use super::state::{Order, Reading};
use crate::node::NodeStorage;
use crate::paths::Paths;
use anyhow::Result;
use futures_util::future::join_all;
use jiff::Timestamp;
use serde::Deserialize;
use skiff_json::{Value, json};
use skiff_storage::measured::{DaemonMeasurement, MeasureRequest, Measurement, TIMEOUT_MS};
use skiff_storage::observed::Role;
use std::collections::BTreeSet;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_millis(TIMEOUT_MS);
const BLOCK_BYTES: usize = 4096;
/// COMPAT(0.3): an OSD that those agents started defers writes below 64 KiB. `ceph.conf` explains why that is unsafe
/// for an object that is deleted at once.
const OBJECT_BYTES: usize = 64 << 10;

#[derive(Deserialize)]
struct State {
    state: String,
}

#[derive(Deserialize)]
struct Requests {
    ops: Vec<Request>,
}

#[derive(Deserialize)]
struct Request {
    initiated_at: String,
    /// In seconds.
    age: f64,
}

impl Request {
    /// Ceph's seconds have 32 bits and no sign, so the age of a request that is newer than the list wraps around.
    fn age_ms(&self) -> i64 {
        let seconds = if self.age > f64::from(i32::MAX) { self.age - 2_f64.powi(32) } else { self.age };
        (seconds * 1000.0) as i64
    }

    /// The daemon's time of day when it listed this request.
    fn listed_at_ms(&self) -> Option<i64> {
        Some(self.initiated_at.parse::<Timestamp>().ok()?.as_millisecond() + self.age_ms())
    }
}

impl NodeStorage {
    /// Takes at most [`TIMEOUT_MS`].
    pub async fn measure(&self, request: MeasureRequest) -> Result<Measurement> {
        let received_ms = Timestamp::now().as_millisecond();
        let (osd_id, monitor_id) = self.local_daemons()?;
        self.faults
            .orders
            .send_if_modified(|order| std::mem::replace(&mut order.excluded, request.excluded) != request.excluded);

        let pending = &self.faults;
        let (osd, monitor, unreachable) = tokio::join!(
            time(&pending.osd, read_osd(self.paths.clone(), osd_id, request.probe)),
            time(&pending.monitor, read_monitor(self.paths.clone(), monitor_id, request.probe)),
            unreachable_peers(&request),
        );

        let volume_wait = self.faults.waits.lock().sample()?.into_values().max().unwrap_or_default();
        let ahead_ms = monitor.map_or(0, |(_, reading)| reading.ahead_ms);
        let measurement = Measurement {
            address: Some(self.address),
            osd: osd.map(|(daemon, _)| daemon),
            monitor: monitor.map(|(daemon, _)| daemon),
            oldest_request_ms: osd.map_or(0, |(_, reading)| reading.oldest_request_ms),
            volume_wait_ms: volume_wait.as_millis() as u64,
            unreachable,
            received_ms: received_ms + ahead_ms,
            responded_ms: Timestamp::now().as_millisecond() + ahead_ms,
        };

        self.faults.orders.send_modify(|order| *order = Order::new(order.excluded, &measurement));
        Ok(measurement)
    }

    /// The IDs of the node's OSD and monitor.
    pub(super) fn local_daemons(&self) -> Result<(Option<String>, Option<String>)> {
        let spec = self.spec()?;
        let osd = spec.staying().map(|osd| &osd.daemon).find(|daemon| daemon.node == self.node);
        let monitor = spec.monitors.iter().map(|monitor| &monitor.daemon).find(|daemon| daemon.node == self.node);
        Ok((osd.map(|daemon| daemon.id.clone()), monitor.map(|daemon| daemon.id.clone())))
    }
}

/// `None` if the daemon does not run.
async fn time(
    pending: &Pending<Option<Reading>>,
    read: impl Future<Output = Result<Option<Reading>>> + Send + 'static,
) -> Option<(DaemonMeasurement, Reading)> {
    let (result, took) = pending.time(TIMEOUT, read).await;
    let reading = match result {
        None => Reading { is_serving: true, ..Reading::default() },
        Some(Ok(reading)) => reading?,
        Some(Err(error)) => {
            tracing::debug!("a daemon of Ceph is starting or exiting: {error:#}");
            return None;
        }
    };
    Some((DaemonMeasurement { is_serving: reading.is_serving, took_ms: took.as_millis() as u64 }, reading))
}

async fn connect(paths: &Paths, daemon: Option<String>) -> Result<Option<AdminSocket>> {
    match daemon {
        Some(daemon) => AdminSocket::of(paths, &daemon).await,
        None => Ok(None),
    }
}

async fn read_osd(paths: Paths, daemon: Option<String>, probe: bool) -> Result<Option<Reading>> {
    let Some(socket) = connect(&paths, daemon).await? else { return Ok(None) };
    if probe {
        // This writes an object through the OSD's own store, and deletes it. No other machine takes part.
        socket.query::<Value>(json!({"prefix": "bench", "count": OBJECT_BYTES, "size": OBJECT_BYTES})).await?;
    }

    let State { state } = socket.query(json!({"prefix": "status"})).await?;
    let Requests { ops } = socket.query(json!({"prefix": "dump_ops_in_flight"})).await?;
    let oldest_request_ms = ops.iter().map(Request::age_ms).max().unwrap_or(0).max(0).unsigned_abs();
    Ok(Some(Reading { is_serving: state == "active", oldest_request_ms, ahead_ms: 0 }))
}

async fn read_monitor(paths: Paths, daemon: Option<String>, probe: bool) -> Result<Option<Reading>> {
    let Some(socket) = connect(&paths, daemon).await? else { return Ok(None) };
    let State { state } = socket.query(json!({"prefix": "mon_status"})).await?;

    let before_ms = Timestamp::now().as_millisecond();
    let Requests { ops } = socket.query(json!({"prefix": "dump_historic_ops"})).await?;
    let after_ms = Timestamp::now().as_millisecond().max(before_ms);
    let own_ms = ops.first().and_then(Request::listed_at_ms).unwrap_or(before_ms);

    if probe && let Err(error) = tokio::task::spawn_blocking(move || write_twice(&paths)).await? {
        tracing::debug!("cannot test the disk of Ceph's monitor: {error}");
    }

    let is_serving = matches!(state.as_str(), "leader" | "peon");
    Ok(Some(Reading { is_serving, oldest_request_ms: 0, ahead_ms: own_ms - own_ms.clamp(before_ms, after_ms) }))
}

/// Syncs as often as the OSD's probe does.
fn write_twice(paths: &Paths) -> std::io::Result<()> {
    let file = std::fs::File::options().create(true).truncate(false).write(true).open(paths.data.join("probe"))?;
    for _ in 0..2 {
        file.write_all_at(&[0; BLOCK_BYTES], 0)?;
        file.sync_data()?;
    }
    Ok(())
}

async fn unreachable_peers(request: &MeasureRequest) -> BTreeSet<String> {
    let peers = request.peers.iter().filter(|_| request.probe);
    let probes =
        peers.map(async |(node, address)| (!path::reaches(*address, Role::Osd, TIMEOUT).await).then(|| node.clone()));
    join_all(probes).await.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_shows_the_clock_of_its_daemon() {
        let request = |initiated_at: &str, age| Request { initiated_at: initiated_at.into(), age }.listed_at_ms();

        assert_eq!(request("1970-01-01T00:00:10.250000+0000", 2.5), Some(12_750));
        assert_eq!(request("1970-01-01T01:00:10.000000+0100", 4_294_967_292.0), Some(6000), "the clock was set back");
        assert_eq!(request("10.000000", 1.0), None);
    }
}
