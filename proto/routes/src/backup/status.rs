//! The status of a cluster's backups and the list of its data, from which problems are reported.

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Stand for the registry's images and for the cluster's objects among the names of volumes.
pub const IMAGES: &str = "_images";
pub const OBJECTS: &str = "_objects";

/// The next step for a folder whose Node is deleted.
pub const REPLACE_NODE: &str = "join a machine under the node's name and run `skiff backup restore FILE --volume \
    NAMESPACE:PATH`, or remove the mount from its services";

/// A backup file or object.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Stored {
    /// A path, or an `s3://` URL.
    pub location: String,
    /// The server that has the file. `None` in a bucket, or in a folder that was listed directly.
    pub server: Option<String>,
    pub bytes: u64,
    pub modified: Timestamp,
}

impl Stored {
    pub fn name(&self) -> &str {
        self.location.rsplit('/').next().unwrap_or_default()
    }
}

/// What a server's scheduled backups have, and where they go.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Scope {
    /// Zero if they are disabled.
    pub interval_seconds: i64,
    pub has_volumes: bool,
    pub has_images: bool,
    /// They go to a bucket or a file server.
    pub is_remote: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Failure {
    /// The first and the latest of the attempts that have failed in a row.
    pub since: Timestamp,
    pub latest: Timestamp,
    pub message: String,
}

impl Failure {
    pub fn after(earlier: Option<&Failure>, now: Timestamp, message: String) -> Failure {
        Failure { since: earlier.map_or(now, |earlier| earlier.since), latest: now, message }
    }
}

/// The backups that no longer restore a volume, a folder or the images, because their repository has lost files.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Loss {
    /// When the latest of it was found.
    pub found: Timestamp,
    /// What the repository holds, as a user knows it.
    pub content: String,
    /// The folder or the bucket.
    pub place: String,
    /// The names of the backups, oldest first.
    pub backups: Vec<String>,
}

/// A consistent copy that was read back.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct GoodCopy {
    pub time: Timestamp,
    /// `None` in a bucket or on a file server.
    pub machine: Option<String>,
}

/// The newest good copy in each place, by volume or folder.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Copies(pub BTreeMap<String, Vec<GoodCopy>>);

impl Copies {
    pub fn add(&mut self, volume: &str, copy: GoodCopy) {
        let copies = self.0.entry(volume.into()).or_default();
        match copies.iter_mut().find(|other| other.machine == copy.machine) {
            Some(other) => other.time = other.time.max(copy.time),
            None => copies.push(copy),
        }
    }

    pub fn newest(&self) -> impl Iterator<Item = (&String, Timestamp)> {
        self.0.iter().filter_map(|(volume, copies)| Some((volume, copies.iter().map(|copy| copy.time).max()?)))
    }
}

/// A backup that a client has written and read back.
#[derive(Debug, Serialize, Deserialize)]
pub struct Export {
    pub copy: GoodCopy,
    /// The volumes and folders of which it has a consistent copy.
    pub volumes: Vec<String>,
}

/// The state of one server's backups.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ServerStatus {
    pub server: String,
    /// COMPAT(0.3): those servers omit it, and also `failure`, `failed_copies` and `copies`.
    pub scope: Option<Scope>,
    /// When the newest scheduled backup was taken.
    pub last: Option<Timestamp>,
    /// When the next one counts as overdue. `None` if they are disabled, or the server is starting.
    pub deadline: Option<Timestamp>,
    /// Why the last attempt failed, or what it lacks.
    pub error: Option<String>,
    /// Why the last attempt failed as a whole, or did not reach the bucket.
    pub failure: Option<Failure>,
    /// The volumes and folders whose last copy failed or is not consistent, and [`IMAGES`].
    pub failed_copies: BTreeMap<String, Failure>,
    /// The content of its backup folder.
    pub files: Vec<Stored>,
    /// The locations of expired backups that retention holds, and the last copies that they have.
    pub held: BTreeMap<String, String>,
    /// Those in its folder and its bucket.
    pub copies: Copies,
    /// The time of the newest good copy of each volume and folder.
    pub good_copies: BTreeMap<String, Timestamp>,
    /// The volumes and folders whose copy is not of one moment, by the name of the backup.
    pub torn: BTreeMap<String, Vec<String>>,
    pub losses: Vec<Loss>,
}

impl ServerStatus {
    /// The scope, if the server takes scheduled backups and reports it.
    pub fn schedule(&self) -> Option<Scope> {
        self.scope.filter(|scope| scope.interval_seconds > 0)
    }

    pub fn is_scheduled(&self) -> bool {
        self.deadline.is_some() || self.schedule().is_some()
    }

    pub fn is_overdue(&self, now: Timestamp) -> bool {
        self.deadline.is_some_and(|deadline| deadline < now)
    }

    pub fn problem(&self, now: Timestamp) -> Option<String> {
        let server = &self.server;
        match &self.error {
            Some(error) => Some(format!("the scheduled backup of server {server} failed: {error}")),
            None => self.is_overdue(now).then(|| {
                format!(
                    "the scheduled backup of server {server} is overdue; check that it is running, and read its log"
                )
            }),
        }
    }
}

/// A claim's volume, or a path of a node that pods write to.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DataItem {
    /// The PersistentVolume, or the folder's ID.
    pub id: String,
    pub namespace: String,
    /// The claim, or the folder's path.
    pub name: String,
    pub is_folder: bool,
    /// Empty for data that is not on one node.
    pub node: String,
    pub is_node_down: bool,
    /// It is a folder that a workload still names, and its Node is deleted.
    pub is_node_deleted: bool,
    pub since: Timestamp,
    /// Its owner has specified that it needs no backup.
    pub is_excluded: bool,
    /// It is deleted with its pod.
    pub is_ephemeral: bool,
    /// Why no backup can have it.
    pub unsupported: Option<String>,
}

/// `NAMESPACE/CLAIM` or `NAMESPACE:PATH`, as `skiff backup restore --volume` takes them.
impl std::fmt::Display for DataItem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let separator = if self.is_folder { ':' } else { '/' };
        write!(f, "{}{separator}{}", self.namespace, self.name.replace(char::is_control, "?"))
    }
}

/// The backups of all servers, and the cluster's data.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClusterStatus {
    /// The responding server's time.
    pub now: Timestamp,
    /// Those that have reported.
    pub servers: Vec<ServerStatus>,
    pub server_count: usize,
    /// The claim of each bound `local-path` or replicated volume, by PersistentVolume.
    pub claims: BTreeMap<String, String>,
    pub data: Vec<DataItem>,
    /// The copies that `skiff backup create FILE` has written, also of [`OBJECTS`].
    pub exports: Copies,
    /// The administrator has specified that the cluster's objects need no backup on another machine.
    pub are_objects_excluded: bool,
}

impl ClusterStatus {
    pub fn last_good_copy(&self, volume: &str) -> Option<Timestamp> {
        self.servers.iter().filter_map(|server| server.good_copies.get(volume)).max().copied()
    }

    /// The claim or the folder that a user knows a volume by.
    pub fn name_of(&self, volume: &str) -> String {
        let item = self.data.iter().find(|item| item.id == volume);
        item.map(ToString::to_string).or_else(|| self.claims.get(volume).cloned()).unwrap_or_else(|| volume.into())
    }

    /// One line for each claim and folder, with the age of its newest good backup.
    pub fn volume_lines(&self) -> Vec<String> {
        let folders = self.data.iter().filter(|item| item.is_folder && item.unsupported.is_none());
        let mut names = self.claims.clone();
        names.extend(folders.map(|item| (item.id.clone(), item.to_string())));

        let mut lines = Vec::new();
        for (volume, claim) in &names {
            if self.data.iter().any(|item| item.is_excluded && item.id == *volume) {
                lines.push(format!("{claim} needs no backup"));
                continue;
            }

            let good = self.last_good_copy(volume);
            let age = good.map(|time| SignedDuration::from_secs(self.now.duration_since(time).as_secs().max(0)));
            let mut line =
                age.map_or(format!("{claim} has no good backup"), |age| format!("{claim} was backed up {age:#} ago"));

            let mut files = self.servers.iter().flat_map(|server| &server.files);
            if files.any(|file| Some(file.modified) > good && self.torn_in(file).contains(volume)) {
                line += "; its newest copy is not consistent, see the event BackupInconsistent";
            }
            lines.push(line);
        }

        lines.sort();
        lines
    }

    /// The PersistentVolumes whose copy in a backup is not of one moment.
    pub fn torn_in(&self, backup: &Stored) -> &[String] {
        self.servers.iter().find_map(|server| server.torn.get(backup.name())).map_or(&[], Vec::as_slice)
    }

    pub fn problem(&self) -> Option<String> {
        let problems: Vec<_> = self.servers.iter().filter_map(|server| server.problem(self.now)).collect();
        (!problems.is_empty()).then(|| problems.join("; "))
    }

    pub fn summary(&self) -> String {
        match self.servers.iter().filter_map(|server| Some((server.last?, &server.server))).max() {
            Some((last, server)) => format!("last scheduled backup at {last:.0} on {server}"),
            None if self.servers.iter().any(|server| server.deadline.is_some()) => "no scheduled backup yet".into(),
            None if self.servers.iter().any(ServerStatus::is_scheduled) => "scheduled backups are starting".into(),
            None => "scheduled backups are disabled".into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_waits_for_its_clock_has_not_disabled_backups() {
        for (interval_seconds, expected) in [(0, "are disabled"), (60, "are starting")] {
            let server =
                ServerStatus { scope: Some(Scope { interval_seconds, ..Scope::default() }), ..Default::default() };
            assert!(ClusterStatus { servers: vec![server], ..Default::default() }.summary().ends_with(expected));
        }
    }

    #[test]
    fn reports_failed_and_overdue_backups() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let problem = |deadline: Option<i64>, error: Option<&str>| {
            let status =
                ServerStatus { deadline: deadline.map(at), error: error.map(Into::into), ..Default::default() };
            status.problem(at(100)).unwrap_or_default()
        };
        assert_eq!(problem(None, None), "");
        assert_eq!(problem(Some(100), None), "");
        assert!(problem(Some(99), None).contains("overdue"));
        assert!(problem(Some(200), Some("disk full")).ends_with("failed: disk full"));
    }
}
