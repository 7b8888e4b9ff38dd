//! The directory of kept logs: `NAMESPACE/UID/pod.json` and `NAMESPACE/UID/CONTAINER/ATTEMPT.log[.ROTATION]`.
//!
//! The files are the only state. A file's modification time is when it was kept, and its age counts from there.

use super::budget::{self, KeptFile};
use crate::spec::translate::identity;
use anyhow::Context as _;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use skiff_daemon::tasks::{self, TaskResult};
use skiff_runtime::private;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::Notify;

const POD_FILE: &str = "pod.json";
/// The interval of expiry. A clock that is wrong at boot has this long to be corrected.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(600);
/// The least time between two checks of the size limit.
const SWEEP_PAUSE: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// What selects and authorizes a pod's logs after its object is gone.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PodFacts {
    pub name: String,
    pub uid: String,
    pub labels: BTreeMap<String, String>,
    /// A resourceVersion of the pod. A static pod has none.
    pub revision: Option<u64>,
    pub created: Timestamp,
}

impl PodFacts {
    pub fn of(pod: &Pod) -> PodFacts {
        let id = identity(pod);
        let metadata = &pod.metadata;
        PodFacts {
            name: id.name,
            uid: id.uid,
            labels: metadata.labels.clone().unwrap_or_default(),
            revision: metadata.resource_version.as_ref().and_then(|text| text.parse().ok()),
            created: metadata.creation_timestamp.as_ref().map_or_else(Timestamp::now, |time| time.0),
        }
    }

    /// `None` if the file is missing, or a power cut has emptied it.
    pub fn load(pod_dir: &Path) -> Option<PodFacts> {
        skiff_json::from_slice(&fs::read(pod_dir.join(POD_FILE)).ok()?).ok()
    }
}

/// A file in a pod's log directory.
pub struct LogFile {
    pub container: String,
    pub attempt: u32,
    pub rotation: u32,
    pub path: PathBuf,
}

/// The entries of a directory. A missing one has none, and neither has a file.
pub fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(dir) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(Vec::new()),
        listed => listed?.map(|entry| Ok(entry?.path())).collect(),
    }
}

/// The files in a pod's current or kept log directory.
pub fn log_files(pod_dir: &Path) -> io::Result<Vec<LogFile>> {
    let parse = |path: PathBuf| {
        let container = path.parent()?.file_name()?.to_str()?.to_owned();
        let (attempt, suffix) = path.file_name()?.to_str()?.split_once(".log")?;
        let rotation = if suffix.is_empty() { 0 } else { suffix.strip_prefix('.')?.parse().ok()? };
        Some(LogFile { container, attempt: attempt.parse().ok()?, rotation, path })
    };

    let mut files = Vec::new();
    for container in entries(pod_dir)? {
        files.extend(entries(&container)?.into_iter().filter_map(parse));
    }
    Ok(files)
}

/// A node's kept logs. Clones share their state, and all methods block.
#[derive(Clone, Debug)]
pub struct KeptLogs {
    dir: PathBuf,
    retention: Duration,
    bytes_max: u64,
    changing: Arc<Mutex<()>>,
    has_grown: Arc<Notify>,
}

impl KeptLogs {
    /// A retention of zero keeps nothing.
    pub fn new(dir: PathBuf, retention: Duration, bytes_max: u64) -> KeptLogs {
        KeptLogs { dir, retention, bytes_max, changing: Arc::default(), has_grown: Arc::default() }
    }

    pub(super) fn namespace_dir(&self, namespace: &str) -> PathBuf {
        self.dir.join(namespace)
    }

    /// No file moves or is deleted while the guard is held.
    pub(super) fn freeze(&self) -> MutexGuard<'_, ()> {
        self.changing.lock()
    }

    /// Takes the selected files of a pod's log directory. The caller deletes what remains.
    pub(crate) fn keep(&self, pod: &Pod, logs: &Path, is_selected: impl Fn(&LogFile) -> bool) -> io::Result<()> {
        let _turn = self.freeze();
        let facts = PodFacts::of(pod);
        let dir = self.namespace_dir(&identity(pod).namespace).join(&facts.uid);

        let mut files = log_files(logs)?;
        files.retain(|file| is_selected(file) && !file.path.metadata().is_ok_and(|found| found.len() == 0));
        if files.is_empty() || self.retention.is_zero() {
            return Ok(());
        }

        self.has_grown.notify_one();
        private::dir(&dir)?;
        private::write(&dir.join(POD_FILE), &skiff_json::to_vec(&facts)?)?;

        let now = SystemTime::now();
        for file in files {
            let container_dir = dir.join(&file.container);
            let target = container_dir.join(file.path.file_name().unwrap_or_default());
            private::dir(&container_dir)?;
            move_file(&file.path, &target)?;
            File::open(&target)?.set_modified(now)?;
        }
        Ok(())
    }

    /// Deletes files until `is_enough`, and returns whether there were any.
    pub(crate) fn release(&self, is_enough: impl Fn() -> bool) -> io::Result<bool> {
        let mut count = 0;
        for file in budget::deletion_order(self.list()?, self.bytes_max) {
            if is_enough() {
                break;
            }
            self.remove(&file)?;
            count += 1;
        }

        if count > 0 {
            tracing::info!(files = count, "low disk space: deleted logs of earlier runs and deleted pods");
        }
        Ok(count > 0)
    }

    /// Deletes the files from before `expired_before`, and those that exceed the size limit.
    fn sweep(&self, expired_before: Option<SystemTime>) -> io::Result<()> {
        let is_expired = |file: &KeptFile| expired_before.is_some_and(|limit| file.kept_at < limit);
        let (mut doomed, current): (Vec<_>, Vec<_>) = self.list()?.into_iter().partition(is_expired);

        let mut used: u64 = current.iter().map(|file| budget::cost(file, self.bytes_max)).sum();
        for file in budget::deletion_order(current, self.bytes_max) {
            if used <= self.bytes_max {
                break;
            }
            used -= budget::cost(&file, self.bytes_max);
            doomed.push(file);
        }

        if !doomed.is_empty() {
            tracing::debug!(files = doomed.len(), "deleting kept logs that exceed the age or size limit");
        }
        doomed.iter().try_for_each(|file| self.remove(file))
    }

    /// Lists all files, and removes the directories that have none.
    fn list(&self) -> io::Result<Vec<KeptFile>> {
        let mut runs = Vec::new();
        for namespace_dir in entries(&self.dir)? {
            let namespace = namespace_dir.file_name().unwrap_or_default().to_string_lossy().into_owned();

            for pod_dir in entries(&namespace_dir)? {
                let _turn = self.freeze();
                let files = log_files(&pod_dir)?;
                let Some(count) = std::num::NonZeroU64::new(files.len() as u64) else {
                    self.prune(&pod_dir)?;
                    continue;
                };

                // Labels can be large.
                let facts_bytes = pod_dir.join(POD_FILE).metadata().map_or(0, |found| found.len());
                for LogFile { attempt, rotation, path, .. } in files {
                    let found = path.metadata()?;
                    let bytes = found.len() + facts_bytes / count;
                    let namespace = namespace.clone();
                    runs.push(KeptFile { namespace, path, kept_at: found.modified()?, attempt, rotation, bytes });
                }
            }
        }
        Ok(runs)
    }

    fn remove(&self, file: &KeptFile) -> io::Result<()> {
        let _turn = self.freeze();
        // The sweep and the eviction loop may have chosen the same file.
        if !file.path.try_exists()? {
            return Ok(());
        }
        fs::remove_file(&file.path)?;

        match file.path.ancestors().nth(2) {
            Some(pod_dir) if log_files(pod_dir)?.is_empty() => self.prune(pod_dir),
            _ => Ok(()),
        }
    }

    /// Removes a pod's directory, and its namespace's if that is empty then.
    fn prune(&self, pod_dir: &Path) -> io::Result<()> {
        if pod_dir.try_exists()? {
            skiff_tree::remove_dir_all(pod_dir)?;
        }
        match pod_dir.parent().map_or(Ok(()), fs::remove_dir) {
            Err(error) if matches!(error.kind(), io::ErrorKind::DirectoryNotEmpty | io::ErrorKind::NotFound) => Ok(()),
            removed => removed,
        }
    }
}

/// `/var/log` may be another file system.
fn move_file(from: &Path, to: &Path) -> io::Result<()> {
    match fs::rename(from, to) {
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
            fs::copy(from, to)?;
            fs::remove_file(from)
        }
        moved => moved,
    }
}

/// Enforces the limits when files were added, and periodically.
pub async fn run(kept: KeptLogs) -> TaskResult {
    let started = Instant::now();
    let interval = kept.retention.clamp(SWEEP_PAUSE, EXPIRY_INTERVAL);
    let interval = if kept.retention.is_zero() { EXPIRY_INTERVAL } else { interval };

    loop {
        let is_clock_settled = started.elapsed() >= kept.retention.min(EXPIRY_INTERVAL);
        let expired_before = SystemTime::now().checked_sub(kept.retention).filter(|_| is_clock_settled);
        let store = kept.clone();
        let swept = tokio::task::spawn_blocking(move || store.sweep(expired_before)).await?;
        let swept = swept.with_context(|| format!("deleting old logs in {}", kept.dir.display()));
        let pause = tasks::report(swept).map_or(RETRY_INTERVAL, |()| interval);

        tokio::time::sleep(SWEEP_PAUSE).await;
        tokio::select! {
            () = kept.has_grown.notified() => {}
            () = tokio::time::sleep(pause) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_base::reports::TaskState;
    use skiff_json::json;

    #[test]
    fn limits_delete_the_beginning_of_the_largest_namespace_and_leave_no_directory() {
        let temp = skiff_test_support::temp_dir("kept-logs");
        let kept = KeptLogs::new(temp.path().join("kept"), Duration::from_secs(60), 2600);
        let keep = |namespace: &str, names: &[&str]| {
            let logs = temp.path().join(namespace);
            fs::create_dir_all(logs.join("c")).unwrap();
            names.iter().for_each(|name| fs::write(logs.join("c").join(name), [0; 1000]).unwrap());
            let pod = json!({"metadata": {"namespace": namespace, "name": "p", "uid": "u"}});
            kept.keep(&skiff_json::from_value(pod).unwrap(), &logs, |_| true).unwrap();
        };
        let left = || {
            let files = kept.list().unwrap();
            let mut names: Vec<_> = files.iter().map(|file| format!("{}{}", file.namespace, file.rotation)).collect();
            names.sort();
            names.join(" ")
        };

        keep("quiet", &["0.log"]);
        keep("busy", &["0.log", "0.log.1", "0.log.2"]);
        kept.sweep(SystemTime::now().checked_sub(kept.retention)).unwrap();
        assert_eq!(left(), "busy0 quiet0");

        assert!(kept.release(|| left().len() < 8).unwrap());
        assert_eq!(kept.list().unwrap().len(), 1);

        kept.sweep(Some(SystemTime::now() + Duration::from_secs(1))).unwrap();
        assert_eq!(entries(&kept.dir).unwrap(), [""; 0].map(PathBuf::from));
    }

    #[tokio::test(start_paused = true)]
    async fn the_task_recovers_soon_after_its_disk() {
        let temp = skiff_test_support::temp_dir("kept-logs-retry");
        let dir = temp.path().join("kept");
        std::os::unix::fs::symlink(&dir, &dir).unwrap();

        let group = tasks::Tasks::new(KeptLogs::new(dir.clone(), Duration::from_secs(3600), 2600));
        group.spawn("sweep-logs", run);
        let state = || tasks::statuses().into_iter().find(|task| task.name == "sweep-logs").unwrap().state;
        tokio::time::sleep(Duration::from_secs(61)).await;
        assert_eq!(state(), TaskState::Failing);

        fs::remove_file(&dir).unwrap();
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(state(), TaskState::Running);
    }
}
