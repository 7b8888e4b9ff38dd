//! Watches a pod's kept layers until one of them [holds data](crate::storage::layer_data).

use super::linger::has_connections;
use crate::data::kept_layers::containers;
use crate::logging::spawn_blocking_step;
use crate::storage::{kept_files, layer_data};
use skiff_runtime::Pod as RuntimePod;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// A start-up ends this long after the pod listens, since servers write some of their files just after that.
const START_UP_MARGIN: Duration = Duration::from_secs(1);
/// The start-up of a container that does not listen.
const START_UP_MAX: Duration = Duration::from_mins(10);
const INTERVAL_MIN: Duration = Duration::from_millis(200);
const INTERVAL_MAX: Duration = Duration::from_secs(3);
/// The watch pauses this many times as long as an inspection took, since a tenant decides how many files there are.
const PAUSE_PER_WORK: u32 = 200;
const PAUSE_PER_WORK_IN_MOVE: u32 = 4;
/// Covers the heading of `/proc/net/tcp6`, and the first line up to its state.
const FIRST_SOCKET_BYTES: u64 = 256;

/// Returns when there is data. It looks most often at first, and while the pod `is_moving`.
pub async fn until_data(sandbox: RuntimePod, is_moving: bool) {
    let begun = Instant::now();
    loop {
        let inspected = sandbox.clone();
        let timed = move || {
            let started_at = Instant::now();
            inspect(&inspected).map(|has_data| (has_data, started_at.elapsed()))
        };

        let pause = match spawn_blocking_step(timed).await.map_err(io::Error::from).flatten() {
            Ok((true, _)) => return,
            Ok((false, took)) if is_moving => INTERVAL_MIN.max(took * PAUSE_PER_WORK_IN_MOVE),
            Ok((false, took)) => (begun.elapsed() / 100).clamp(INTERVAL_MIN, INTERVAL_MAX).max(took * PAUSE_PER_WORK),
            Err(error) => {
                tracing::debug!("cannot inspect the containers' files: {error}");
                INTERVAL_MIN * 5
            }
        };
        tokio::time::sleep(pause).await;
    }
}

fn inspect(sandbox: &RuntimePod) -> io::Result<bool> {
    let root = kept_files::root(sandbox);
    let now = SystemTime::now();

    for container in sandbox.state().containers.iter().filter(|state| state.phase == skiff_runtime::Phase::Running) {
        let Some((name, _attempt)) = container.id.rsplit_once('-') else { continue };
        let dir = root.join(name);
        let limit = UNIX_EPOCH + Duration::from_millis(container.started_ms) + START_UP_MAX;
        if layer_data::start_up_end(&dir).is_none() && (now >= limit || is_listening(sandbox)) {
            layer_data::end_start_up(&dir, limit.min(now + START_UP_MARGIN))?;
        }
    }

    containers(&root)?.iter().try_fold(false, |found, dir| Ok(layer_data::inspect(dir)? || found))
}

/// The kernel lists listening sockets first. Reading on, or an empty list, walks the connections of the whole machine.
fn is_listening(sandbox: &RuntimePod) -> bool {
    let Ok(helper) = sandbox.helper_pid() else { return false };
    let starts_with_listener = |family: &str| -> io::Result<bool> {
        let mut head = String::new();
        if has_connections(&fs::read_to_string(format!("/proc/{helper}/net/sockstat{family}"))?) {
            File::open(format!("/proc/{helper}/net/tcp{family}"))?
                .take(FIRST_SOCKET_BYTES)
                .read_to_string(&mut head)?;
        }
        Ok(head.contains(":0000 0A "))
    };

    // The machine may lack IPv6.
    ["", "6"].into_iter().any(|family| starts_with_listener(family).unwrap_or(false))
}
