//! Large-store benchmark: fill time, memory, the longest pause during a snapshot, and restart time.

use super::request::{BenchTarget, PUT, RANGE, RequestTemplate};
use super::servers::{Server, ServerKind, members};
use anyhow::{Context as _, ensure};
use prost::Message as _;
use skiff_proto::etcd::etcdserverpb as pb;
use std::path::Path;
use std::time::{Duration, Instant};

const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";
/// The number of puts in flight while filling.
const FILLERS: usize = 256;
/// The tag of the snapshot stream.
const STREAM: usize = 1;
/// Timeout for a snapshot or a restart.
const WAIT_MAX: Duration = Duration::from_secs(120);
/// Delay between the first response and the memory reading.
const SETTLED_AFTER: Duration = Duration::from_secs(2);

pub fn run(kind: &ServerKind, dir: &Path, keys: usize, value_bytes: usize) -> anyhow::Result<()> {
    let member = members(kind, 1, dir)?.pop().context("no member")?;
    let mut server = member.start()?;
    let name = server.name.clone();

    let (seconds, longest) = fill(&server, keys, value_bytes)?;
    println!(
        "{name:8} filled with {keys} keys of {value_bytes} bytes in {seconds:.1} s; the longest put took {longest:.1} ms"
    );

    let (resident, anonymous) = server.memory();
    let mib = |bytes: u64| bytes >> 20;
    println!("{name:8} resident memory: {} MiB, of which {} MiB anonymous", mib(resident), mib(anonymous));

    let baseline = longest_put(&server, value_bytes, Some(Duration::from_secs(3)))?;
    println!(
        "{name:8} one put after another, p50 {:.2} ms, p99 {:.2} ms, longest {:.2} ms",
        baseline.p50, baseline.p99, baseline.longest
    );

    let during_snapshot = longest_put(&server, value_bytes, None)?;
    println!(
        "{name:8} the same while a snapshot was taken ({:.1} s, {} MiB): p50 {:.2} ms, p99 {:.2} ms, longest {:.2} ms",
        during_snapshot.seconds,
        mib(during_snapshot.snapshot_bytes),
        during_snapshot.p50,
        during_snapshot.p99,
        during_snapshot.longest
    );

    let restarted_at = Instant::now();
    server.restart()?;
    server.wait_until_it_listens()?;
    while !is_serving(&server) {
        ensure!(
            restarted_at.elapsed() < WAIT_MAX,
            "{name} does not respond {} s after its restart",
            WAIT_MAX.as_secs()
        );
        std::thread::sleep(Duration::from_millis(5));
    }
    println!(
        "{name:8} killed and restarted: first linearizable get after {:.2} s",
        restarted_at.elapsed().as_secs_f64()
    );

    // Memory used for loading the data is released after the first response.
    std::thread::sleep(SETTLED_AFTER);
    let (resident, anonymous) = server.memory();
    println!(
        "{name:8} resident memory after restart: {} MiB, of which {} MiB anonymous",
        mib(resident),
        mib(anonymous)
    );
    Ok(())
}

/// Puts every key once. Returns the total seconds and the longest put in milliseconds.
fn fill(server: &Server, keys: usize, value_bytes: usize) -> anyhow::Result<(f64, f64)> {
    let mut target = BenchTarget::new(&server.endpoint, 8, value_bytes)?;
    let mut put = RequestTemplate::put("many/", value_bytes, 0);

    let started_at = Instant::now();
    let mut send_times = vec![started_at; FILLERS];
    let mut issued = 0;
    let mut completed = 0;
    let mut longest = Duration::ZERO;
    while issued < keys.min(FILLERS) {
        put.call(&mut target.pool, issued % 8, issued, issued as u64);
        issued += 1;
    }

    let mut completions = Vec::new();
    while completed < keys {
        target.pool.poll_once(Duration::from_secs(1), &mut completions, &mut |_, _| {})?;
        let now = Instant::now();
        for (connection, call) in completions.drain(..) {
            let response = call.response.context("the server rejected a put")?;
            target.pool.connections[connection].recycle(response);
            completed += 1;
            longest = longest.max(now - send_times[call.tag]);
            send_times[call.tag] = now;
            if issued < keys {
                put.call(&mut target.pool, connection, call.tag, issued as u64);
                issued += 1;
            }
        }
    }
    Ok((started_at.elapsed().as_secs_f64(), longest.as_secs_f64() * 1e3))
}

/// Latencies in milliseconds.
struct PutLatencies {
    p50: f64,
    p99: f64,
    longest: f64,
    seconds: f64,
    snapshot_bytes: u64,
}

/// Runs sequential puts for `duration`, or else for as long as a snapshot download takes.
fn longest_put(server: &Server, value_bytes: usize, duration: Option<Duration>) -> anyhow::Result<PutLatencies> {
    let mut target = BenchTarget::new(&server.endpoint, 2, value_bytes)?;
    let mut put = RequestTemplate::put("bench/", value_bytes, 0);
    let mut has_stream_ended = duration.is_some();
    if duration.is_none() {
        let connection = &mut target.pool.connections[1];
        let stream = connection.open(SNAPSHOT, STREAM);
        connection.send_message(stream, &pb::SnapshotRequest {}.encode_to_vec(), true);
    }

    let started_at = Instant::now();
    let mut latencies = Vec::new();
    let mut snapshot_bytes = 0;
    let mut sent_at = started_at;
    let mut completions = Vec::new();
    put.call(&mut target.pool, 0, 0, 0);
    loop {
        let mut count = |_: usize, message: &[u8]| snapshot_bytes += message.len() as u64;
        target.pool.poll_once(Duration::from_secs(1), &mut completions, &mut count)?;
        ensure!(started_at.elapsed() < WAIT_MAX, "the snapshot took longer than {} s", WAIT_MAX.as_secs());
        for (_, call) in completions.drain(..) {
            if call.tag == STREAM {
                has_stream_ended = true;
                continue;
            }
            ensure!(call.response.is_some(), "the server rejected a put");
            latencies.push(sent_at.elapsed().as_secs_f64() * 1e3);

            if has_stream_ended && duration.is_none_or(|duration| started_at.elapsed() >= duration) {
                latencies.sort_by(f64::total_cmp);
                let percentile = |fraction: f64| latencies[((latencies.len() - 1) as f64 * fraction) as usize];
                let seconds = started_at.elapsed().as_secs_f64();
                return Ok(PutLatencies {
                    p50: percentile(0.5),
                    p99: percentile(0.99),
                    longest: percentile(1.0),
                    seconds,
                    snapshot_bytes,
                });
            }

            sent_at = Instant::now();
            put.call(&mut target.pool, 0, 0, latencies.len() as u64 % 10_000);
        }
    }
}

fn is_serving(server: &Server) -> bool {
    let get = pb::RangeRequest { key: "many/00000000".into(), ..Default::default() }.encode_to_vec();
    let request = || super::pool::ConnectionPool::new(&server.endpoint, 1)?.call_blocking(RANGE, &get);
    // The server returns an error until it is the leader.
    request()
        .ok()
        .and_then(|response| pb::RangeResponse::decode(&response[..]).ok())
        .is_some_and(|range| range.count == 1)
}

/// Builds a small put for probing.
pub fn probe(number: u64) -> (&'static str, Vec<u8>) {
    (PUT, RequestTemplate::put("probe/", 16, 0).with(number))
}
