//! Serves `local-path` volumes to a server that takes a backup.

use super::{backup_pause, volume_archive};
use crate::link::Link;
use anyhow::ensure;
use axum::Router;
use axum::body::Body;
use axum::extract::{Path as UrlPath, State};
use axum::routing::get;
use skiff_pods::{Key, LocalVolumes, PodDirectory, PodManager, VolumeMoves};
use skiff_types::local_volumes::is_directory_name;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio_util::io::{ReaderStream, SyncIoBridge};

const PIPE_BYTES: usize = 64 << 10;

#[derive(Clone)]
struct Volumes {
    dir: PathBuf,
    pods: PodDirectory,
    moves: Arc<VolumeMoves>,
    link: Link,
}

/// `GET /volumes/DIRECTORY/NAMESPACE/CLAIM` returns the volume's archive. Its last line is a JSON `Result`: whether the
/// copy is consistent, or why it failed.
pub fn routes(data_dir: &Path, pods: &PodManager, link: Link) -> Router {
    let volumes =
        Volumes { dir: data_dir.join("agent/volumes"), pods: pods.streams().clone(), moves: pods.volume_moves(), link };
    Router::new().route("/volumes/{directory}/{namespace}/{claim}", get(archive)).with_state(volumes)
}

async fn archive(
    State(volumes): State<Volumes>,
    UrlPath((directory, namespace, claim)): UrlPath<(String, String, String)>,
) -> Body {
    let (reader, writer) = tokio::io::duplex(PIPE_BYTES);
    let mut output = BufWriter::new(SyncIoBridge::new(writer));
    let runtime = Handle::current();

    // Not a task of the runtime, which would delay the agent's exit until the copy ends.
    std::thread::spawn(move || {
        let result = volumes.pack(&runtime, &directory, &(namespace, claim), &mut output);
        let result = result.map_err(|error| format!("{error:#}").chars().take(500).collect::<String>());
        if let Err(error) = write!(output, "\n{}", skiff_json::json!(result)).and_then(|()| output.flush()) {
            tracing::info!(volume = directory, "the server stopped reading the volume's backup: {error}");
        }
    });
    Body::from_stream(ReaderStream::with_capacity(reader, PIPE_BYTES))
}

impl Volumes {
    /// Returns whether the copy is of one moment.
    fn pack(&self, runtime: &Handle, directory: &str, claim: &Key, output: impl Write) -> anyhow::Result<bool> {
        let volume = self.dir.join(directory);
        ensure!(is_directory_name(directory) && volume.is_dir(), "the node has no data for it");
        // What lies below an unmounted disk must not count as a newer copy.
        LocalVolumes::new(&self.dir).check(directory)?;

        // Half, because the pods need space too.
        let scratch_bytes = || Ok(self.moves.spare()?.bytes / 2);
        let pause = || backup_pause::begin(runtime, &self.pods, claim);
        let problems = volume_archive::pack(&volume, &self.dir, scratch_bytes, output, pause)?;
        ensure!(volume.is_dir(), "it was deleted or moved during the backup");

        if !problems.is_empty() {
            let message = format!("The backup of {}/{} is not consistent: {}", claim.0, claim.1, problems.join("; "));
            tracing::warn!("{message}");
            self.link.warn("BackupInconsistent", message);
        }
        Ok(problems.is_empty())
    }
}
