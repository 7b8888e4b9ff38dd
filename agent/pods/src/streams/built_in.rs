//! The commands of an exec that the node runs itself, for `skiff compose kill`, `top` and `stats`.
//!
//! They need no program in the image, and no permission beyond `pods/exec`. Each prints one JSON value.

use super::error::StreamError;
use super::processes;
use super::relay::{ExecStream, Output};
use crate::pressure::signals::Memory;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use skiff_base::signal::signal_number;
use skiff_json::{Value, json};
use skiff_runtime::Pod as RuntimePod;
use std::fs;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

const SIGNAL: &str = "skiff.dev/signal";
const PROCESSES: &str = "skiff.dev/processes";
const USAGE: &str = "skiff.dev/usage";
const CHUNK_BYTES: usize = 32 << 10;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum BuiltIn {
    /// Sends a signal to the container's first process, or SIGKILL to all.
    Signal(i32),
    /// Prints a list of [`processes::Process`].
    Processes,
    /// Prints a [`Usage`].
    Usage,
}

/// A container's counters.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Usage {
    /// Milliseconds since the epoch.
    pub at_ms: u64,
    pub cpu_us: u64,
    /// The working set.
    pub memory_bytes: u64,
    /// Its limit, or the node's memory.
    pub memory_limit_bytes: u64,
    /// What its pod has received and sent. 0 in the node's network.
    pub network_bytes: [u64; 2],
    /// What it has read and written. 0 with cgroup v1.
    pub disk_bytes: [u64; 2],
    pub pids: u64,
}

impl BuiltIn {
    pub fn command(self) -> Vec<String> {
        match self {
            BuiltIn::Signal(number) => vec![SIGNAL.into(), number.to_string()],
            BuiltIn::Processes => vec![PROCESSES.into()],
            BuiltIn::Usage => vec![USAGE.into()],
        }
    }

    pub(super) fn parse(command: &[String]) -> Option<BuiltIn> {
        match command {
            [name, signal] if name == SIGNAL => signal_number(signal).map(BuiltIn::Signal),
            [name] if name == PROCESSES => Some(BuiltIn::Processes),
            [name] if name == USAGE => Some(BuiltIn::Usage),
            _ => None,
        }
    }

    pub(super) async fn run(self, pod: RuntimePod, id: String, own_network: bool) -> Result<ExecStream, StreamError> {
        let value = match self {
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
    fn only_the_exact_commands_are_built_in() {
        for command in [BuiltIn::Signal(9), BuiltIn::Processes, BuiltIn::Usage] {
            assert_eq!(BuiltIn::parse(&command.command()), Some(command));
        }
        for words in [&[SIGNAL, "0"][..], &[SIGNAL], &[USAGE, "x"], &["ps"], &[]] {
            assert_eq!(BuiltIn::parse(&Vec::from_iter(words.iter().map(|word| word.to_string()))), None);
        }
    }

    #[test]
    fn counters_are_summed_over_devices_except_the_loopback() {
        let links = "Inter-| Receive\n lo: 9 0 0 0 0 0 0 0 9\n eth0: 1 0 0 0 0 0 0 0 2\n tun0: 3 0 0 0 0 0 0 0 4";
        assert_eq!(network_bytes(links), [4, 6]);
        assert_eq!(disk_bytes("8:0 rbytes=1 wbytes=2 rios=7\n8:1 rbytes=3 wbytes=4\n"), [4, 6]);
    }
}
