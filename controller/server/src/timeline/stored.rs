//! The incidents in the store, one key each, and the Ingress counts in this server's memory.

use crate::ServerState;
use crate::state::features::Timeline;
use skiff_fleet::traffic::BUCKET_MS;
use skiff_routes::timeline::Incident;
use skiff_store::{Error, KeyRange, Op, RangeRequest, Txn, WatchError, WatchRequest, Watcher};
use skiff_timeline::{TrafficSource, Write};

/// Followed by the incident's ID. It is outside the API's keys, so older servers ignore it.
const KEYS: &str = "/skiff/timeline/";

pub fn now_ms() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}

/// Returns the store's revision, and the incidents that changed after the revision `after` with their own, oldest
/// first. It reads local state, so that it works without a quorum.
pub async fn read(server: &ServerState, after: u64) -> Result<(u64, Vec<(u64, Incident)>), Error> {
    let request = RangeRequest { range: KeyRange::prefix(KEYS), serializable: true, ..Default::default() };
    let response = server.store.range(request).await?;
    let changed = response.kvs.iter().filter(|record| record.mod_revision > after);
    let decoded = changed
        .filter_map(|record| Some((record.mod_revision, skiff_json::from_slice::<Incident>(&record.value).ok()?)));
    Ok((response.revision, decoded.filter(|(_, incident)| !incident.is_from_newer_release()).collect()))
}

/// Watches for future changes of the incidents.
pub async fn watch(server: &ServerState) -> Result<Watcher, WatchError> {
    server.store.watch(WatchRequest { range: KeyRange::prefix(KEYS), start_revision: 0 }).await
}

/// Applies writes in one transaction, unless the Raft term has ended.
pub async fn write(server: &ServerState, term: u64, writes: &[Write]) -> Result<(), Error> {
    let operation = |(id, incident): &Write| match incident {
        Some(incident) => Op::put(format!("{KEYS}{id}"), skiff_json::to_vec(incident).unwrap_or_default()),
        None => Op::delete(format!("{KEYS}{id}")),
    };
    let txn = Txn { success: writes.iter().map(operation).collect(), fence: Some(term), ..Txn::default() };
    server.store.txn(txn).await.map(drop)
}

pub fn with_traffic<T>(server: &Timeline, work: impl FnOnce(&TrafficSource<'_>) -> T) -> T {
    let sum = |from_ms, to_ms| server.traffic.sum(from_ms, to_ms);
    work(&TrafficSource { since_ms: server.traffic.since_ms(now_ms()), bucket_ms: BUCKET_MS, sum: &sum })
}
