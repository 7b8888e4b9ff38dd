//! Serves `local-path` volumes to a server that takes a backup, and pauses their pods for the end of each copy.

use super::volume_archive;
use axum::Router;
use axum::body::Body;
use axum::extract::Path as UrlPath;
use axum::routing::get;
use k8s_openapi::api::core::v1::Pod;
use skiff_pods::{LocalVolumes, PodDirectory};
use skiff_runtime::cgroup::Cgroup;
use std::io::{BufWriter, Write as _};
use std::path::Path;
use std::sync::{Mutex, PoisonError, mpsc};
use std::time::{Duration, Instant};
use tokio_util::io::{ReaderStream, SyncIoBridge};

/// Pods resume after this long even if the copy is not done, which keeps them within the default probe thresholds.
const PAUSE_MAX: Duration = Duration::from_secs(2);
const PIPE_BYTES: usize = 64 << 10;
/// Held during a pause, so that one backup does not resume the pods of another.
static PAUSE: Mutex<()> = Mutex::new(());

/// `GET /volumes/DIRECTORY/NAMESPACE/CLAIM` returns the volume's archive. Its last line is a JSON `Result`: whether the
/// copy is consistent, or why it failed.
pub fn routes(data_dir: &Path, pods: PodDirectory) -> Router {
    let dir = data_dir.join("agent");
    let handler = async move |UrlPath((directory, namespace, claim)): UrlPath<(String, String, String)>| {
        let (reader, writer) = tokio::io::duplex(PIPE_BYTES);
        let (mut output, dir, pods) = (BufWriter::new(SyncIoBridge::new(writer)), dir.clone(), pods.clone());
        // Not a task of the runtime, which would delay the agent's exit until the copy ends.
        std::thread::spawn(move || {
            let volume = dir.join("volumes").join(&directory);
            let result = match !directory.starts_with('.') && !directory.contains('/') && volume.is_dir() {
                // What lies below an unmounted disk must not count as a newer copy.
                true => LocalVolumes::new(&dir.join("volumes"))
                    .check(&directory)
                    .map_err(std::io::Error::other)
                    .and_then(|()| {
                        volume_archive::pack(&volume, &dir, &mut output, || pause(users(&pods, &namespace, &claim)))
                    }),
                false => Err(std::io::Error::other("the node has no data for it")),
            };
            let result = result.map_err(|error| error.to_string().chars().take(500).collect::<String>());
            let _ = write!(output, "\n{}", skiff_json::json!(result)).and_then(|()| output.flush());
        });
        Body::from_stream(ReaderStream::with_capacity(reader, PIPE_BYTES))
    };
    Router::new().route("/volumes/{directory}/{namespace}/{claim}", get(handler))
}

/// The cgroups of the running pods that can write to a PVC.
fn users(pods: &PodDirectory, namespace: &str, claim: &str) -> Vec<Cgroup> {
    let writes = |pod: &Pod| {
        let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        volumes.any(|volume| skiff_pods::claim_of(pod, volume) == Some(((namespace.into(), claim.into()), false)))
    };
    let running = pods.all().into_iter().filter(|(_, pod)| !pod.is_torn_down && writes(&pod.object));
    running.filter_map(|(_, pod)| Some(pod.sandbox?.cgroup().clone())).collect()
}

/// Freezes cgroups for at most [`PAUSE_MAX`]. The returned function thaws them, and returns whether they stayed frozen
/// until then.
fn pause(cgroups: Vec<Cgroup>) -> impl FnOnce() -> bool {
    let turn = PAUSE.lock().unwrap_or_else(PoisonError::into_inner);
    let deadline = Instant::now() + PAUSE_MAX;
    let is_freezing = cgroups.iter().all(|cgroup| cgroup.freeze(true).is_ok());
    while is_freezing && !cgroups.iter().all(Cgroup::is_frozen) && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(1));
    }
    let (done, wait) = mpsc::channel();
    let timer = std::thread::spawn(move || {
        let is_in_time = is_freezing && wait.recv_timeout(deadline.saturating_duration_since(Instant::now())).is_ok();
        cgroups.iter().for_each(|cgroup| drop(cgroup.freeze(false)));
        is_in_time || cgroups.is_empty()
    });
    move || {
        let _turn = turn;
        let _ = done.send(());
        timer.join().unwrap_or(false)
    }
}
