//! Watch fan-out benchmark: many watchers of one key, on one stream per connection. Each put produces an event for
//! every watcher.
//!
//! A put stays in flight until its event has reached all watchers, so each latency covers a complete fan-out.

use super::measure::{CpuMeter, LoadResult};
use super::request::{BenchTarget, PUT};
use super::servers::Server;
use anyhow::ensure;
use prost::Message as _;
use skiff_proto::etcd::etcdserverpb as pb;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

const WATCH: &str = "/etcdserverpb.Watch/Watch";
/// Timeout for creating the watches, and for the events of one put.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);

pub fn run(
    name: String,
    target: &mut BenchTarget,
    watchers: usize,
    in_flight: usize,
    duration: Duration,
    server: Option<&Server>,
) -> anyhow::Result<LoadResult> {
    let key = format!("watched/{name}");
    let create = pb::WatchCreateRequest { key: key.clone().into(), ..Default::default() };
    let create = pb::watch_request::RequestUnion::CreateRequest(create);
    let create = pb::WatchRequest { request_union: Some(create) }.encode_to_vec();
    let connections = target.pool.connections.len();
    let streams: Vec<_> = target.pool.connections.iter_mut().map(|connection| connection.open(WATCH, 0)).collect();
    let mut counts = WatchCounts::default();
    let mut completions = Vec::new();

    // Create watches in small batches, because the server's flow-control window is small.
    let mut requested = 0;
    let setup_start = Instant::now();
    while counts.created < watchers {
        ensure!(
            setup_start.elapsed() < DELIVERY_TIMEOUT,
            "the watches were not created within {} s",
            DELIVERY_TIMEOUT.as_secs()
        );
        while requested < watchers && requested < counts.created + 128 {
            let connection = requested % connections;
            target.pool.connections[connection].send_message(streams[connection], &create, false);
            requested += 1;
        }
        target.pool.poll_once(Duration::from_millis(100), &mut completions, &mut |_, message| counts.take(message))?;
        ensure!(completions.is_empty(), "the server closed a watch stream");
    }

    let put = pb::PutRequest { key: key.into(), value: vec![b'v'; target.value_bytes].into(), ..Default::default() };
    let put = put.encode_to_vec();
    let meter = CpuMeter::start(server);
    let started_at = Instant::now();
    let mut puts = 0;
    let mut send_times = VecDeque::new();
    let mut latencies = Vec::new();
    let mut last_delivery = started_at;

    loop {
        let now = Instant::now();
        while send_times.len() < in_flight && now < started_at + duration {
            target.pool.connections[puts % connections].call(PUT, 1, &put);
            puts += 1;
            send_times.push_back(now);
        }
        if send_times.is_empty() {
            break;
        }

        target.pool.poll_once(Duration::from_millis(100), &mut completions, &mut |_, message| counts.take(message))?;
        for (connection, completed) in completions.drain(..) {
            ensure!(completed.tag == 1, "the server closed a watch stream");
            let Some(response) = completed.response else { anyhow::bail!("the server rejected a put") };
            target.pool.connections[connection].recycle(response);
        }

        let now = Instant::now();
        // Completion is inferred from the total event count. One watch may be ahead of another, so latencies may be
        // slightly low; throughput is exact.
        while latencies.len() < counts.events / watchers
            && let Some(sent_at) = send_times.pop_front()
        {
            latencies.push((now - sent_at).as_micros() as u32);
            last_delivery = now;
        }
        ensure!(
            now - last_delivery < DELIVERY_TIMEOUT,
            "events did not arrive within {} s",
            DELIVERY_TIMEOUT.as_secs()
        );
    }

    let elapsed = started_at.elapsed();
    ensure!(
        counts.events == puts * watchers,
        "{} events arrived of {} puts to {watchers} watchers",
        counts.events,
        puts
    );
    let measured = meter.stop_counted(name, latencies, counts.events, elapsed);

    for (connection, stream) in target.pool.connections.iter_mut().zip(streams) {
        connection.cancel(stream);
    }
    target.pool.poll_once(Duration::ZERO, &mut completions, &mut |_, _| {})?;
    Ok(measured)
}

/// Counts of the watch responses received.
#[derive(Default)]
struct WatchCounts {
    created: usize,
    events: usize,
}

impl WatchCounts {
    /// Counts a response by scanning field tags, without decoding it.
    fn take(&mut self, message: &[u8]) {
        let mut offset = 0;
        while let Some(key) = varint(message, &mut offset) {
            match (key >> 3, key & 7) {
                (field, 0) => {
                    let value = varint(message, &mut offset);
                    self.created += usize::from(field == 3 && value == Some(1));
                }
                (field, 2) => {
                    self.events += usize::from(field == 11);
                    offset += varint(message, &mut offset).unwrap_or(0) as usize;
                }
                _ => return,
            }
        }
    }
}

fn varint(message: &[u8], offset: &mut usize) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let byte = *message.get(*offset)?;
        *offset += 1;
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_counted_as_a_decoder_would() {
        let mut counts = WatchCounts::default();
        let event = skiff_proto::etcd::mvccpb::Event::default();
        let response = pb::WatchResponse {
            header: Some(pb::ResponseHeader { revision: 300, ..Default::default() }),
            watch_id: 5,
            events: vec![event; 3],
            ..Default::default()
        };

        counts.take(&response.encode_to_vec());
        counts.take(&pb::WatchResponse { created: true, ..Default::default() }.encode_to_vec());
        assert_eq!((counts.created, counts.events), (1, 3));
    }
}
