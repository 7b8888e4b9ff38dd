//! Applies the files in `server/manifests/` at startup and when they change, and reports errors as events.
//!
//! Documents succeed and fail one by one. Failed ones are retried with backoff, so their order does not matter.

mod apply;
mod scan;

use crate::ServerState;
use anyhow::Context as _;
use apply::Failure;
use jiff::Timestamp;
use scan::Stamp;
use skiff_api::manifest::{self, Document};
use skiff_apiserver::{ApiServer, UserInfo};
use skiff_daemon::tasks::TaskResult;
use skiff_json::json;
use skiff_types::meta;
use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A file is read once it is unchanged for this long, because applying half of it would remove fields.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// How long a transient failure lasts before it is reported.
const GRACE_PERIOD: Duration = Duration::from_secs(3);
/// Interval at which a lasting failure is reported again, since events expire after an hour.
const REPEAT_INTERVAL: Duration = Duration::from_secs(30 * 60);
const MESSAGE_CHARS_MAX: usize = 1024;

/// One version of a file.
struct ManifestFile {
    stamp: Stamp,
    /// The path within the directory.
    name: String,
    read_at: Instant,
    /// The documents that are not applied yet, and the messages of those that cannot be parsed.
    pending: Vec<Result<Document, String>>,
    /// The identity and location of each applied object.
    applied: Vec<([String; 4], String)>,
    /// When each message was last reported.
    reported: HashMap<String, Instant>,
}

impl ManifestFile {
    fn read(root: &Path, path: &Path, stamp: Stamp) -> ManifestFile {
        let name = path.strip_prefix(root).unwrap_or(path).display().to_string();
        let pending = match stamp.clone().and_then(|_| skiff_base::text::read(path).map_err(|error| error.to_string()))
        {
            Ok(text) => manifest::parse(&name, &text),
            Err(error) => vec![Err(format!("{name}: cannot read the file: {error}"))],
        };
        ManifestFile { stamp, name, read_at: Instant::now(), pending, applied: Vec::new(), reported: HashMap::new() }
    }

    /// Whether to report a failure now. If so, it counts as reported.
    fn should_report(&mut self, failure: &Failure) -> bool {
        let is_due = (!failure.is_transient || self.read_at.elapsed() >= GRACE_PERIOD)
            && self.reported.get(&failure.message).is_none_or(|reported_at| reported_at.elapsed() >= REPEAT_INTERVAL);
        if is_due {
            self.reported.retain(|_, reported_at| reported_at.elapsed() < REPEAT_INTERVAL);
            self.reported.insert(failure.message.clone(), Instant::now());
        }
        is_due
    }
}

/// The state of the directory.
#[derive(Default)]
struct Directory {
    last_scan: BTreeMap<PathBuf, Stamp>,
    files: BTreeMap<PathBuf, ManifestFile>,
}

impl Directory {
    /// Reads the files that have changed and settled, and forgets deleted ones. Returns whether there were any.
    fn refresh(&mut self, root: &Path) -> bool {
        let scan = scan::scan(root);

        let previous_count = self.files.len();
        self.files.retain(|path, file| scan.get(path) == Some(&file.stamp));
        let mut is_changed = self.files.len() != previous_count;

        for (path, stamp) in &scan {
            if !self.files.contains_key(path) && self.last_scan.get(path) == Some(stamp) {
                self.files.insert(path.clone(), ManifestFile::read(root, path, stamp.clone()));
                is_changed = true;
            }
        }

        self.last_scan = scan;
        is_changed
    }

    /// Attempts every pending document once. Returns whether any was applied.
    async fn apply_pending(&mut self, api: &ApiServer, server: &str) -> bool {
        let mut defined: HashMap<_, _> = self.files.values().flat_map(|file| file.applied.clone()).collect();
        let previous_count = defined.len();

        for file in self.files.values_mut().filter(|file| !file.pending.is_empty()) {
            for entry in std::mem::take(&mut file.pending) {
                let outcome = match &entry {
                    Ok(document) => apply_once(api, document, &mut defined).await,
                    Err(message) => Err(Failure { message: message.clone(), is_transient: false }),
                };
                match outcome {
                    Ok(object) => file.applied.push(object),
                    Err(failure) => {
                        if file.should_report(&failure) {
                            tracing::warn!("cannot apply the manifest {}", failure.message);
                            emit(api, server, &file.name, ("Warning", "FailedManifest"), &failure.message).await;
                        }
                        file.pending.push(entry);
                    }
                }
            }

            if file.pending.is_empty() {
                let message = format!("{}: applied {} object(s)", file.name, file.applied.len());
                tracing::info!("manifest {message}");
                emit(api, server, &file.name, ("Normal", "AppliedManifest"), &message).await;
            }
        }

        defined.len() > previous_count
    }
}

/// Applies a document unless another one defines the same object, whose fields it would remove.
async fn apply_once(
    api: &ApiServer,
    document: &Document,
    defined: &mut HashMap<[String; 4], String>,
) -> Result<([String; 4], String), Failure> {
    let identity = apply::identity(document);
    let location = document.location("");
    if let Some(other) = defined.get(&identity) {
        return Err(apply::failure(document, "", &format!("already defined at {other}; remove one of them"), true));
    }
    apply::apply(api, document).await?;
    defined.insert(identity.clone(), location.clone());
    Ok((identity, location))
}

async fn emit(api: &ApiServer, server: &str, file: &str, (severity, reason): (&str, &str), message: &str) {
    let now = Timestamp::now();
    let event = json!({
        "apiVersion": "v1", "kind": "Event",
        "metadata": {"name": format!("manifest.{:x}", now.as_nanosecond()), "namespace": "kube-system"},
        "involvedObject": {"kind": "Manifest", "name": file, "namespace": "kube-system"},
        "type": severity, "reason": reason, "message": message.chars().take(MESSAGE_CHARS_MAX).collect::<String>(),
        "source": {"component": "manifests", "host": server}, "count": 1,
        "firstTimestamp": meta::format_time(now), "lastTimestamp": meta::format_time(now),
    });
    skiff_manager::write_event(&api.client(UserInfo::apiserver()), event).await;
}

/// Runs for the life of the process.
pub(crate) async fn run(server: Arc<ServerState>) -> TaskResult {
    let api = server.api.get().context("the API is not ready")?;
    let root = server.files.manifests();
    std::fs::create_dir_all(&root).with_context(|| format!("creating {}", root.display()))?;

    let mut directory = Directory::default();
    let mut backoff = POLL_INTERVAL;
    let mut retry_at = Instant::now();
    loop {
        let root = root.clone();
        let (is_changed, refreshed) =
            tokio::task::spawn_blocking(move || (directory.refresh(&root), directory)).await?;
        directory = refreshed;

        if is_changed || Instant::now() >= retry_at {
            let has_progress = directory.apply_pending(api, &server.options.name).await || is_changed;
            backoff = if has_progress { POLL_INTERVAL } else { (backoff * 2).min(BACKOFF_MAX) };
            retry_at = Instant::now() + backoff;
        }
        skiff_daemon::polling::next_round(POLL_INTERVAL).await;
    }
}
