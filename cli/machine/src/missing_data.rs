//! Keeps a server or an agent from starting empty when its data has existed and is now absent.
//!
//! A missing part of the data directory is recognised by the parts that remain. A directory that is missing altogether
//! looks like a new machine, so an installed service also records in `/etc/skiff` where its data is.

use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use skiff_operations::service::config_file::DEFAULT_PATH;
use skiff_runtime::durable;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// Returning data must be unchanged for this long, because it may still be being copied.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// Marks a store that has had a log. Without it, the store would continue from its last snapshot, which may be empty.
const HAD_LOG: &str = "server/store/had-log";

/// The process that is about to use a data directory.
#[derive(Clone, Copy, Debug)]
pub enum Service {
    Server { joins: bool, runs_pods: bool },
    Agent,
}

/// Where an installed service has had its data.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Location {
    data_dir: PathBuf,
    mount_point: PathBuf,
    /// The operator gave up the data, so that the server joins its cluster again.
    may_join: bool,
}

/// The file that records the location of `server` or `agent`.
pub fn location_file(part: &str) -> PathBuf {
    Path::new(DEFAULT_PATH).with_file_name(format!("{part}-data.json"))
}

/// Lets `server` or `agent` start without data.
pub fn forget(part: &str) -> anyhow::Result<()> {
    let file = location_file(part);
    durable::remove(&file).with_context(|| format!("removing {}", file.display()))
}

/// Lets the server join a cluster without data, but not create one.
pub fn allow_join(data_dir: &Path) -> anyhow::Result<()> {
    Location { data_dir: data_dir.to_owned(), may_join: true, ..Location::default() }.save("server")
}

impl Location {
    fn load(part: &str) -> anyhow::Result<Option<Location>> {
        let file = location_file(part);
        let text = durable::read(&file).with_context(|| format!("reading {}", file.display()))?;
        // A damaged record still proves that there was data.
        Ok(text.map(|text| skiff_json::from_str(&text).unwrap_or_default()))
    }

    fn save(&self, part: &str) -> anyhow::Result<()> {
        let file = location_file(part);
        std::fs::create_dir_all(file.parent().unwrap_or(&file))?;
        durable::write(&file, &skiff_json::to_vec(self)?).with_context(|| format!("writing {}", file.display()))
    }
}

/// The evidence on the machine.
#[derive(Debug)]
struct Found {
    is_recorded: bool,
    may_join: bool,
    cluster_keys: bool,
    store: bool,
    store_lacks_log: bool,
    /// The server has run with a store. A first start that was interrupted earlier may be repeated.
    server_has_run: bool,
    node_key: bool,
    node_certificate: bool,
    backups: bool,
}

#[derive(Debug, PartialEq)]
enum Missing {
    Server,
    ClusterKeys,
    Store,
    Log,
    Node,
}

fn decide(service: Service, found: &Found) -> Option<Missing> {
    let Service::Server { joins, runs_pods } = service else {
        return (found.is_recorded && !found.node_key).then_some(Missing::Node);
    };

    if found.store {
        return if found.cluster_keys {
            found.store_lacks_log.then_some(Missing::Log)
        } else {
            Some(Missing::ClusterKeys)
        };
    }
    if found.server_has_run {
        return Some(Missing::Store);
    }

    let is_missing = if joins {
        // The other servers have the data, so the only danger is to write below a disk that is not mounted.
        found.is_recorded && !(found.may_join || found.node_key || found.backups)
    } else {
        found.is_recorded || (runs_pods && found.node_certificate)
    };
    is_missing.then_some(Missing::Server)
}

/// The data that one service needs.
#[derive(Clone, Debug)]
pub struct ExpectedData {
    pub service: Service,
    pub data_dir: PathBuf,
    /// The directory is that of the machine's installed service, so its location is recorded.
    pub is_installed: bool,
}

impl ExpectedData {
    fn part(&self) -> &'static str {
        if matches!(self.service, Service::Agent) { "agent" } else { "server" }
    }

    /// The directory whose mount is recorded.
    fn state_dir(&self) -> PathBuf {
        self.data_dir.join(if matches!(self.service, Service::Agent) { "agent" } else { "server/store" })
    }

    fn has(&self, path: &str) -> bool {
        self.data_dir.join(path).exists()
    }

    fn has_log(&self) -> bool {
        listing(&self.data_dir.join("server/store")).iter().any(|(name, _)| name.starts_with("log-"))
    }

    /// Describes the missing data and the ways to continue. It changes nothing.
    pub fn problem(&self) -> anyhow::Result<Option<String>> {
        // A newer format may have another layout.
        skiff_runtime::data_format::check(&self.data_dir.join(self.part()))?;

        let location = if self.is_installed { Location::load(self.part())? } else { None };
        let found = Found {
            is_recorded: location.is_some(),
            may_join: location.as_ref().is_some_and(|location| location.may_join),
            cluster_keys: self.has("server/ca.key"),
            store: skiff_store::has_data(&self.data_dir.join("server/store")),
            store_lacks_log: self.has(HAD_LOG) && !self.has_log(),
            server_has_run: self.has("server/admin.kubeconfig") || self.has_log(),
            node_key: self.has("agent/node.key"),
            node_certificate: self.has("agent/node.crt"),
            backups: !listing(&self.data_dir.join("backups")).is_empty(),
        };

        match (decide(self.service, &found), location) {
            (Some(missing), location) => Ok(Some(self.describe(&missing, location))),
            (None, Some(location)) => self.unmounted_disk(&location),
            (None, None) => Ok(None),
        }
    }

    /// Data that was once copied to a disk of its own may still lie below the mount point.
    fn unmounted_disk(&self, location: &Location) -> anyhow::Result<Option<String>> {
        let Ok(dir) = self.state_dir().canonicalize() else { return Ok(None) };
        let recorded = &location.mount_point;
        if !dir.starts_with(recorded) || durable::mount_point(&dir)?.starts_with(recorded) {
            return Ok(None);
        }

        Ok(Some(format!(
            "the disk at {} is missing, so the files in {} may be outdated; mount it. If you moved the data off that \
             disk, delete the record {}",
            recorded.display(),
            dir.display(),
            location_file(self.part()).display()
        )))
    }

    fn describe(&self, missing: &Missing, location: Option<Location>) -> String {
        let dir = self.data_dir.display();
        let flag = if self.is_installed { String::new() } else { format!(" --data-dir {dir}") };
        if *missing == Missing::Server && location.as_ref().is_some_and(|location| location.may_join) {
            return "this server's data was set aside; to join it again, run `skiff token create --server` on another \
                    server and the printed command here. To create an empty cluster, run `skiff start-empty cluster`"
                .to_owned();
        }

        let problem = match missing {
            Missing::Server => format!("this server's data is missing from {dir}/server"),
            Missing::ClusterKeys => format!("the cluster's key ca.key is missing from {dir}/server"),
            Missing::Store => format!("the store is missing from {dir}/server/store"),
            Missing::Log => format!("the store's log is missing from {dir}/server/store"),
            Missing::Node => format!("this node's data is missing from {dir}/agent"),
        };
        let former =
            location.map(|location| location.data_dir).filter(|dir| dir.is_absolute() && *dir != self.data_dir);
        let former = former.map(|dir| format!(" (data-dir was {})", dir.display())).unwrap_or_default();

        let if_lost = match missing {
            Missing::Node => format!("run `skiff start-empty node{flag}`"),
            _ => format!(
                "run `skiff start-empty server{flag}` to join the other servers again, `skiff backup restore FILE{flag}` \
                 if there are none, or `skiff start-empty cluster{flag}` to create an empty cluster"
            ),
        };
        format!("{problem}{former}; mount its disk or put it back. If it is lost, {if_lost}")
    }

    /// Blocks until no data is missing.
    pub fn wait(&self) -> anyhow::Result<()> {
        let mut reported_at = None;

        loop {
            if let Some(problem) = self.problem()? {
                if reported_at.is_none_or(|at: Instant| at.elapsed() > REPORT_INTERVAL) {
                    tracing::error!("waiting: {problem}");
                    reported_at = Some(Instant::now());
                }
                std::thread::sleep(POLL_INTERVAL);
            } else if reported_at.is_none() || (self.is_settled() && self.problem()?.is_none()) {
                return Ok(());
            }
        }
    }

    fn is_settled(&self) -> bool {
        let before = listing(&self.state_dir());
        std::thread::sleep(SETTLE_TIME);
        before == listing(&self.state_dir())
    }

    /// Runs the service, and records its data as soon as that exists.
    pub async fn record_during<T>(self, service: impl Future<Output = T>) -> T {
        tokio::spawn(async move {
            while !self.exists() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }

            let recorded = tokio::task::spawn_blocking(move || self.record()).await;
            if let Err(error) = recorded.unwrap_or_else(|error| Err(error.into())) {
                tracing::warn!("cannot record where the data is, so a missing disk may go unnoticed: {error:#}");
            }
        });
        service.await
    }

    fn exists(&self) -> bool {
        match self.service {
            Service::Server { .. } => self.has("server/admin.kubeconfig") && self.has_log(),
            Service::Agent => self.has("agent/node.crt"),
        }
    }

    fn record(&self) -> anyhow::Result<()> {
        if matches!(self.service, Service::Server { .. }) && !self.has(HAD_LOG) {
            // The log's directory entry must reach the disk first.
            std::fs::File::open(self.state_dir())?.sync_all()?;
            skiff_runtime::private::write(&self.data_dir.join(HAD_LOG), b"").context(HAD_LOG)?;
        }
        if !self.is_installed {
            return Ok(());
        }

        let mount_point = durable::mount_point(&self.state_dir())?;
        let location = Location { data_dir: std::path::absolute(&self.data_dir)?, mount_point, may_join: false };
        if Location::load(self.part())?.as_ref() != Some(&location) {
            location.save(self.part())?;
        }
        Ok(())
    }
}

/// The names and sizes of a directory's entries.
fn listing(dir: &Path) -> Vec<(String, u64)> {
    let describe = |entry: std::fs::DirEntry| {
        (entry.file_name().to_string_lossy().into_owned(), entry.metadata().map_or(0, |file| file.len()))
    };
    std::fs::read_dir(dir).into_iter().flatten().flatten().map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_data_is_told_from_a_first_start() {
        let first = Service::Server { joins: false, runs_pods: true };
        let joining = Service::Server { joins: true, runs_pods: true };

        for (service, evidence, expect) in [
            (first, "", None),
            (first, "keys", None),
            (first, "backups", None),
            (first, "recorded keys store ran node", None),
            (first, "recorded", Some(Missing::Server)),
            (first, "node", Some(Missing::Server)),
            (first, "recorded may-join", Some(Missing::Server)),
            (first, "keys ran", Some(Missing::Store)),
            (first, "store ran", Some(Missing::ClusterKeys)),
            (first, "keys store ran no-log", Some(Missing::Log)),
            (joining, "recorded", Some(Missing::Server)),
            (joining, "keys ran node", Some(Missing::Store)),
            (joining, "recorded node", None),
            (joining, "recorded may-join", None),
            (Service::Agent, "", None),
            (Service::Agent, "recorded node", None),
            (Service::Agent, "recorded", Some(Missing::Node)),
        ] {
            let has = |word| evidence.split(' ').any(|found| found == word);
            let found = Found {
                is_recorded: has("recorded"),
                may_join: has("may-join"),
                cluster_keys: has("keys"),
                store: has("store"),
                store_lacks_log: has("no-log"),
                server_has_run: has("ran"),
                node_key: has("node"),
                node_certificate: has("node"),
                backups: has("backups"),
            };
            assert_eq!(decide(service, &found), expect, "{service:?} with {evidence:?}");
        }
    }
}
