//! The settings of scheduled backups, and the status from which failed and overdue ones are reported.

use crate::{Bucket, Contents, DiskThreshold, Recipient, Stored};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// Each server takes its own backups.
#[derive(Clone)]
pub struct Schedule {
    /// `None` disables scheduled backups.
    pub interval: Option<SignedDuration>,
    /// How many backups to keep.
    pub retention: usize,
    /// The time for the copy and the hooks of one volume. Zero means no limit.
    pub volume_timeout: std::time::Duration,
    pub dir: PathBuf,
    /// What goes into the file itself.
    pub contents: Contents,
    /// What goes into repositories, in the bucket if there is one.
    pub incremental: Contents,
    /// Not empty if there is a bucket.
    pub recipients: Vec<Recipient>,
    pub bucket: Option<Bucket>,
    /// `None` on a server without a node.
    pub disk_threshold: Option<DiskThreshold>,
}

/// The state of one server's scheduled backups.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ServerStatus {
    pub server: String,
    /// When the newest scheduled backup was taken.
    pub last: Option<Timestamp>,
    /// When the next one counts as overdue. `None` if they are disabled.
    pub deadline: Option<Timestamp>,
    /// Why the last attempt failed.
    pub error: Option<String>,
    /// The content of its backup folder.
    pub files: Vec<Stored>,
    /// The locations of expired backups that retention holds, and the last copies that they have.
    pub held: BTreeMap<String, String>,
    /// The time of the newest consistent copy of each PersistentVolume in the folder.
    pub good_copies: BTreeMap<String, Timestamp>,
    /// The PersistentVolumes whose copy is not of one moment, by the name of the backup.
    pub torn: BTreeMap<String, Vec<String>>,
}

impl ServerStatus {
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

/// The response of `GET /skiff/admin/backup/status`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClusterStatus {
    /// The responding server's time.
    pub now: Timestamp,
    pub servers: Vec<ServerStatus>,
    /// The claim of each bound `local-path` or replicated volume, by PersistentVolume.
    pub claims: BTreeMap<String, String>,
}

impl ClusterStatus {
    pub fn last_good_copy(&self, volume: &str) -> Option<Timestamp> {
        self.servers.iter().filter_map(|server| server.good_copies.get(volume)).max().copied()
    }

    /// One line for each claim, with the age of its newest good backup.
    pub fn volume_lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (volume, claim) in &self.claims {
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
            None => "scheduled backups are disabled".into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
