//! Saves the volumes and the images of a backup as snapshots in restic repositories.
//!
//! Each volume has a repository for each node that has read it. The node encrypts the data, and this server stores it.
//! The passwords go into the backup file and nowhere else. See docs/decisions/0046.

use super::budget::{Budget, Stopped};
use super::damage::{Inspection, interval};
use super::index::{Index, RepositoryRecord};
use super::reader::{self, Reader};
use super::{event, node_job};
use crate::ServerState;
use crate::state::features::Backups;
use anyhow::Context as _;
use skiff_backup::{BLOBS, CheckedStorage, Place, Recipient, Series, Snapshot, Summary, Volume, VolumeCopy};
use skiff_restic::remote::Job;
use skiff_restic::{Password, Repository, SaveOptions, Saved, Storage};
use skiff_routes::backup::IMAGES;
use skiff_tree::Pass;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

/// A backup whose connection to a node breaks continues this often, each time if the node is back in time.
const RESUMES_MAX: u32 = 5;
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// Where this server's repositories are.
pub(super) fn place(server: &ServerState) -> Place {
    let schedule = &server.options.backup;
    schedule.bucket.clone().map_or_else(|| folder(server), |bucket| Place::Bucket(Box::new(bucket)))
}

pub(super) fn folder(server: &ServerState) -> Place {
    let schedule = &server.options.backup;
    let disk = |dir: &Path| dir.metadata().ok().map(|dir| dir.dev());
    let threshold = schedule.disk_threshold.clone().filter(|_| disk(&schedule.dir) == disk(&server.options.data_dir));
    Place::Folder { dir: schedule.dir.clone(), threshold }
}

/// The folder of this server's repositories.
pub(super) fn owner(server: &ServerState) -> String {
    Series::owner(&server.options.name, server.store.cluster_id())
}

pub(super) fn has_kind(error: &anyhow::Error, kind: ErrorKind) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == kind)
}

/// Writes one snapshot.
type Save<'a> = dyn Fn(Arc<dyn Storage>, &Password, SaveOptions) -> anyhow::Result<Saved> + 'a;

/// One attempt to add a snapshot to a repository.
struct Attempt {
    repository: String,
    storage: Arc<CheckedStorage>,
    result: anyhow::Result<Saved>,
}

/// The part of one backup that goes into repositories. Its methods block.
pub(super) struct Run<'a> {
    server: &'a Arc<Backups>,
    /// The name of the backup file.
    backup: &'a str,
    abandoned: &'a CancellationToken,
    place: Place,
    passwords: BTreeMap<String, Password>,
}

impl<'a> Run<'a> {
    pub fn new(server: &'a Arc<Backups>, backup: &'a str, abandoned: &'a CancellationToken) -> Run<'a> {
        Run { server, backup, abandoned, place: place(server), passwords: BTreeMap::new() }
    }

    /// Notes each snapshot or failure in the summary. Returns the passwords, by repository.
    pub fn save_all(mut self, summary: &mut Summary) -> BTreeMap<String, Password> {
        let contents = self.server.options.backup.incremental;

        for volume in summary.wanted_data().filter(|_| contents.volumes) {
            (volume.snapshot, volume.copy) = match self.save_volume(volume) {
                Ok((snapshot, true)) => (Some(snapshot), VolumeCopy::Consistent),
                Ok((snapshot, false)) => (Some(snapshot), VolumeCopy::WhileInUse),
                Err(error) => (None, VolumeCopy::Failed(format!("{error:#}"))),
            };
        }

        if contents.images && !summary.images.is_empty() && !self.abandoned.is_cancelled() {
            summary.are_images_optional = !contents.volumes;
            match self.save_images() {
                Ok(snapshot) => summary.image_snapshot = Some(snapshot),
                Err(error) => {
                    summary.missing_images.clone_from(&summary.images);
                    summary.image_error = Some(format!("{error:#}"));
                    let message = format!("the backup {} lacks the registry's images: {error:#}", self.backup);
                    Handle::current().block_on(event::warn(self.server, "ImageBackupFailed", &message));
                }
            }
        }

        summary.place = (!self.passwords.is_empty()).then(|| self.place.location());
        self.passwords
    }

    fn save_images(&mut self) -> anyhow::Result<Snapshot> {
        let blobs = self.server.options.data_dir.join("server").join(BLOBS);
        let saved = self.save(None, IMAGES, "the registry's images", &|storage, password, options| {
            let list = || Pass::list(&blobs, SystemTime::now(), Arc::new(|| Ok(())));
            Ok(Repository::new(storage, password.clone()).save(&list, None, &options)?)
        });
        Ok(saved?.0)
    }

    fn save_volume(&mut self, volume: &Volume) -> anyhow::Result<(Snapshot, bool)> {
        let server = self.server;
        let budget = Budget::start(server.options.backup.volume_timeout, self.abandoned);
        budget.check()?;

        let Reader { node, is_idle } = reader::choose(server, volume)?;
        let name = format!("{node}/{:.200}", volume.name);

        self.save(Some(&node), &name, &volume.to_string(), &|storage, password, mut options| {
            options.tags.extend(volume.folder.as_ref().map(ToString::to_string).or(volume.claim.clone()));
            let claim = volume.claim.clone().unwrap_or_default();
            let job = if volume.is_replicated() {
                Job::SaveReplicated { image: volume.directory.clone(), claim, is_idle, options }
            } else {
                Job::Save { directory: volume.directory.clone(), claim, options }
            };

            let mut result = node_job::run(server, &node, &*storage, password, &job, &budget);
            for _ in 0..RESUMES_MAX {
                let is_cut = result.as_ref().is_err_and(|error| has_kind(error, ErrorKind::ConnectionAborted));
                if !is_cut || !wait_for_node(server, &node) {
                    break;
                }
                tracing::info!(volume = volume.name, node, "resuming the volume's backup");
                result = node_job::run(server, &node, &*storage, password, &job, &budget);
            }
            result?.ok_or_else(|| anyhow::anyhow!("the node reported no snapshot"))
        })
    }

    /// Adds a snapshot to the repository of `name`, and reads it back. Also returns whether it is of one moment.
    fn save(
        &mut self,
        node: Option<&str>,
        name: &str,
        content: &str,
        write: &Save,
    ) -> anyhow::Result<(Snapshot, bool)> {
        let mut faulty = Vec::new();
        // The second snapshot stores again what the first one found to be lost.
        for _ in 0..2 {
            let Attempt { repository, storage, result } = self.save_once(node, name, content, write)?;

            faulty = match &result {
                Ok(_) => self.read_back(&repository, &storage).context("reading the repository back")?,
                Err(_) => self.find_damage(&repository, &storage)?,
            };
            if faulty.is_empty() {
                let Saved { id, is_consistent, bytes, files } = result?;
                return Ok((Snapshot { repository, id, bytes, files }, is_consistent));
            }
        }
        anyhow::bail!("{} of its repository is lost or damaged; check the backup's disk or bucket", faulty[0])
    }

    fn inspection<'s>(&'s self, path: &'s str) -> Inspection<'s> {
        Inspection { server: self.server, place: &self.place, path }
    }

    fn proceed(&self) -> io::Result<()> {
        if self.abandoned.is_cancelled() { Err(io::Error::other(Stopped::Abandoned)) } else { Ok(()) }
    }

    /// Returns the faulty files, if one of them has failed an attempt.
    fn find_damage(&self, repository: &str, storage: &CheckedStorage) -> anyhow::Result<Vec<String>> {
        // The attempt's own error says more than this one, which usually has the same cause.
        let faulty = storage.check_after_failure(&|| self.proceed()).unwrap_or_else(|error| {
            tracing::debug!(repository, "cannot check the repository after a failed backup: {error}");
            Vec::new()
        });

        self.update(repository, |record| {
            self.inspection(repository).report(&faulty, record);
            record.census = storage.census();
        })?;
        Ok(faulty)
    }

    /// Returns the faulty files. The position in the rotation advances only past intact ones.
    fn read_back(&self, repository: &str, storage: &CheckedStorage) -> anyhow::Result<Vec<String>> {
        let cursor = self.update(repository, |record| record.checked_until.clone())?;
        let result = storage.read_back(&cursor, interval(self.server), &|| self.proceed())?;
        self.update(repository, |record| {
            self.inspection(repository).report(&result.faulty, record);
            record.census = storage.census();
            if result.faulty.is_empty() {
                record.checked_until.clone_from(&result.cursor);
            }
        })?;
        Ok(result.faulty)
    }

    fn save_once(&mut self, node: Option<&str>, name: &str, content: &str, write: &Save) -> anyhow::Result<Attempt> {
        // Other recipients get other repositories, so that a former key opens nothing new.
        let recipients: BTreeSet<_> = self.server.options.backup.recipients.iter().map(Recipient::as_str).collect();
        let name = format!("{}/{name}", owner(self.server));
        let scope = format!("{name} {}", Vec::from_iter(recipients).join(" "));
        let password = node_job::repository_password(self.server, node, &scope)?;

        let repository = format!("{name}-{}", password.fingerprint());
        let storage = self.place.repository(&repository)?;
        storage.remove_unfinished()?;
        let storage = CheckedStorage::open(storage)?;
        let found = storage.census();
        let faulty = storage.check_metadata(Some(&password))?;

        let parent = self.update(&repository, |record| {
            self.inspection(&repository).compare(found, record);
            self.inspection(&repository).report(&faulty, record);
            record.content = content.into();
            record.node = node.map(Into::into);
            record.scope = scope;
            record.interrupted = Some(self.backup.into());
            record.snapshots.last().map(|(id, _)| id.clone())
        })?;
        let host = node.unwrap_or(&self.server.options.name).into();
        let result = write(storage.clone(), &password, SaveOptions { parent, host, tags: vec![self.backup.into()] });

        let is_full = result.as_ref().is_err_and(|error| has_kind(error, ErrorKind::StorageFull));
        self.update(&repository, |record| {
            record.snapshots.extend(result.iter().map(|saved| (saved.id.clone(), self.backup.into())));
            record.interrupted.take_if(|_| result.is_ok() || is_full);
            record.needs_prune |= is_full;
            record.census = storage.census();
        })?;

        if result.is_ok() {
            self.passwords.insert(repository.clone(), password);
        }
        Ok(Attempt { repository, storage, result })
    }

    fn update<T>(&self, repository: &str, change: impl FnOnce(&mut RepositoryRecord) -> T) -> anyhow::Result<T> {
        let mut index = Index::load(self.server)?;
        let records = index.repositories.entry(self.place.location()).or_default();
        let result = change(records.entry(repository.into()).or_default());
        index.save(self.server).map(|()| result)
    }
}

fn wait_for_node(server: &Arc<Backups>, node: &str) -> bool {
    let started = Instant::now();
    while started.elapsed() < RECONNECT_TIMEOUT {
        std::thread::sleep(RECONNECT_DELAY);
        if node_job::password(server, node, "").is_ok() {
            return true;
        }
    }
    false
}
