//! In-process store benchmark, as the API server uses it: no gRPC, but the same log and syncs.

use super::measure::LoadResult;
use skiff_store::{Config, Limits, Op, Store, Txn};
use std::path::Path;
use std::time::{Duration, Instant};

const KEYS: u64 = 10_000;

/// Runs closed-loop puts from `tasks` tasks for the given time.
pub async fn run(dir: &Path, tasks: usize, value_bytes: usize, duration: Duration) -> anyhow::Result<LoadResult> {
    let dir = dir.join(format!("skiff-bench-{}-inside", std::process::id()));
    let _ = std::fs::remove_dir_all(&dir);
    let limits = Limits { quota_bytes: 0, ..Default::default() };
    let store = Store::start(Config { dir: Some(dir.clone()), limits, ..Default::default() }).await?;
    store.barrier().await?;

    let meter = super::measure::CpuMeter::start_own();
    let started_at = Instant::now();
    let value: bytes::Bytes = vec![b'v'; value_bytes].into();
    let clients: Vec<_> = (0..tasks as u64)
        .map(|seed| {
            let store = store.clone();
            let value = value.clone();
            tokio::spawn(async move {
                let mut rng = super::load::XorShift::new(seed);
                let mut latencies = Vec::with_capacity(1 << 14);
                while started_at.elapsed() < duration {
                    let key = format!("bench/{:08}", rng.next() % KEYS);
                    let sent_at = Instant::now();
                    store.txn(Txn::of(Op::put(key, value.clone()))).await?;
                    latencies.push(sent_at.elapsed().as_micros() as u32);
                }
                Ok::<_, skiff_store::Error>(latencies)
            })
        })
        .collect();

    let mut latencies = Vec::new();
    for client in clients {
        latencies.extend(client.await??);
    }
    let elapsed = started_at.elapsed();
    let measured = meter.stop(format!("inside put c={tasks}"), latencies, elapsed);

    store.stop().await;
    let _ = std::fs::remove_dir_all(&dir);
    Ok(measured)
}
