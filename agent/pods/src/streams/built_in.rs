//! Runs the [`BuiltIn`] commands of an exec.

use super::processes;
use super::relay::{ExecStream, Output};
use crate::pressure::signals::Memory;
use bytes::Bytes;
use serde::Serialize;
use skiff_json::{Value, json};
use skiff_routes::exec::{BuiltIn, StreamError, Usage};
use skiff_runtime::Pod as RuntimePod;
use std::fs;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

const CHUNK_BYTES: usize = 32 << 10;

pub(super) async fn run(
    command: BuiltIn,
    pod: RuntimePod,
    id: String,
    own_network: bool,
) -> Result<ExecStream, StreamError> {
    let value = match command {
        BuiltIn::Signal(number) => {
            tracing::info!(container = id, signal = number, "sending a signal on a user's request");
            let sent = pod.signal(&id, number, number == libc::SIGKILL).await;
            sent.map(|()| Value::Null).map_err(|error| StreamError::Exec(error.to_string()))?
        }
        BuiltIn::Processes => read(move || processes::describe(pod.cgroup().child(&id).pids())).await?,
        BuiltIn::Usage => read(move || usage(&pod, &id, own_network)).await?,
    };
    Ok(finished(value.to_string().as_bytes()))
}

/// Files in `/proc` can be slow to read.
async fn read<T: Serialize>(work: impl FnOnce() -> std::io::Result<T> + Send + 'static) -> Result<Value, StreamError> {
    let joined = tokio::task::spawn_blocking(|| work().map(|found| json!(found))).await;
    let result = joined.map_err(std::io::Error::other).flatten();
    result.map_err(|error| StreamError::Exec(format!("reading /proc: {error}")))
}

/// The stream of a program that has printed this and succeeded.
fn finished(text: &[u8]) -> ExecStream {
    let (sender, output) = mpsc::channel(text.len() / CHUNK_BYTES + 1);
    let (exit_sender, exit) = oneshot::channel();

    // Neither can fail, because the receivers are here and have the capacity.
    for chunk in text.chunks(CHUNK_BYTES) {
        let _ = sender.try_send(Output::Stdout(Bytes::copy_from_slice(chunk)));
    }
    let _ = exit_sender.send(Ok(0));

    let (resize, _) = mpsc::channel(1);
    ExecStream { stdin: None, output, resize, exit, cancel_guard: CancellationToken::new().drop_guard() }
}

fn usage(pod: &RuntimePod, id: &str, own_network: bool) -> std::io::Result<Usage> {
    let stats = pod.container_stats(id);
    let at_ms = jiff::Timestamp::now().as_millisecond().unsigned_abs();
    let details = pod.container_details(id);

    let node_bytes = Memory::read(&fs::read_to_string("/proc/meminfo")?).capacity_bytes;
    let limit_bytes = Some(details.memory_limit_bytes).filter(|bytes| *bytes > 0);
    let links = if own_network {
        fs::read_to_string(format!("/proc/{}/net/dev", pod.helper_pid().map_err(std::io::Error::other)?))?
    } else {
        String::new()
    };

    Ok(Usage {
        at_ms,
        cpu_us: stats.cpu_usage_us,
        memory_bytes: stats.working_set_bytes,
        memory_limit_bytes: limit_bytes.unwrap_or(node_bytes),
        network_bytes: network_bytes(&links),
        disk_bytes: disk_bytes(&details.io_stat),
        pids: stats.pids,
    })
}

/// Source: proc_net(5).
fn network_bytes(table: &str) -> [u64; 2] {
    let links = || table.lines().filter_map(|line| line.trim().split_once(':')).filter(|(name, _)| *name != "lo");
    let count = |counts: &str, column: usize| counts.split_whitespace().nth(column)?.parse::<u64>().ok();

    [0, 8].map(|column| links().filter_map(|(_, counts)| count(counts, column)).sum())
}

fn disk_bytes(io_stat: &str) -> [u64; 2] {
    let count = |word: &str, key: &str| word.strip_prefix(key)?.parse::<u64>().ok();
    ["rbytes=", "wbytes="].map(|key| io_stat.split_whitespace().filter_map(|word| count(word, key)).sum())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_summed_over_devices_except_the_loopback() {
        let links = "Inter-| Receive\n lo: 9 0 0 0 0 0 0 0 9\n eth0: 1 0 0 0 0 0 0 0 2\n tun0: 3 0 0 0 0 0 0 0 4";
        assert_eq!(network_bytes(links), [4, 6]);
        assert_eq!(disk_bytes("8:0 rbytes=1 wbytes=2 rios=7\n8:1 rbytes=3 wbytes=4\n"), [4, 6]);
    }
}
