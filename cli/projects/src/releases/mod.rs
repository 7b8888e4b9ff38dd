//! Records each change of a project as a numbered release, to which `skiff compose rollback` can return.
//!
//! ```text
//!   ConfigMap compose.PROJECT.releases     the history, with the digests of the images that the servers keep
//!   Secrets compose.PROJECT.release-N.*    the objects of one release
//! ```
//!
//! A release is stored before its first object is applied, so an interrupted deployment is in the history too.

pub mod archive;
mod history;
pub mod snapshot;
mod summary;

use crate::cluster::object::{Identity, Object as _};
use crate::cluster::objects::Objects;
use crate::cluster::pod_spec::ServiceSpec as _;
use crate::cluster::workload::Workload;
use crate::containers::{self, Container};
use crate::images::catalog::cluster_images;
use anyhow::{Context as _, anyhow, ensure};
use skiff_client::kinds::{ConfigMap, Pod, ResourceExt as _};
use skiff_compose::archive::{ArchiveError, pack};
use skiff_compose::pins::{DIGEST, add_digests, without_digest};
use skiff_compose::{PARTS, Record, WORKLOADS, version};
use skiff_compose_proto::annotations::IMAGE_IDS;
use skiff_json::{Value, json};
use skiff_operations::failure::{self, During as _, if_permitted};
use skiff_types::meta;
use summary::{Image, summarize};

pub use history::{Cause, Fallback, History, Outcome, Release};
pub use summary::content_hash;

const KEY: &str = "history.json";
/// Far more than a history keeps. Each entry of an edited one would cost `down` up to 255 requests.
const ENTRIES_MAX: usize = 100;

pub struct Releases {
    history: History,
}

/// The release that a command applies.
#[derive(Clone, Copy)]
pub struct Attempt {
    pub number: u32,
    /// It was the current release already.
    pub is_repeated: bool,
}

/// The servers recognize it by its name.
fn config_map_name(objects: &Objects) -> String {
    format!("compose.{}.releases", objects.project)
}

fn now() -> String {
    meta::format_time(jiff::Timestamp::now())
}

impl Releases {
    pub async fn load(objects: &Objects) -> anyhow::Result<Releases> {
        let Some(stored) = objects.named::<ConfigMap>(&config_map_name(objects)).await? else {
            return Ok(Releases { history: History::default() });
        };

        let name = stored.name();
        let text = |key: &str| stored.data.as_ref().and_then(|data| data.get(key)).map_or("", String::as_str);
        version::check(text(version::KEY)).with_context(|| format!("reading configmap/{name}"))?;

        let damaged = || format!("configmap/{name}, which lists the releases, is damaged; delete it to start again");
        let history: History = skiff_json::from_str(text(KEY)).with_context(damaged)?;
        ensure!(history.0.len() <= ENTRIES_MAX, damaged());
        Ok(Releases { history })
    }

    /// The stored releases, and the running state if it is missing from them. It writes nothing.
    pub async fn history(objects: &Objects) -> anyhow::Result<History> {
        // The role `view` may not read Secrets. A deployment records its release first, so the history is read last.
        let mut live = objects.list(&WORKLOADS).await?;
        live.extend(if_permitted(objects.list(&PARTS).await)?.unwrap_or_default());

        let mut releases = Releases::load(objects).await?;
        if let Some((release, _)) = releases.unrecorded(objects, &live).await? {
            releases.history.push(release);
        }
        Ok(releases.history)
    }

    /// COMPAT(0.3): the running state and its objects, if those versions deployed it without recording a release.
    async fn unrecorded(&self, objects: &Objects, live: &[Value]) -> anyhow::Result<Option<(Release, Vec<Value>)>> {
        let is_recorded = |workload: &Value| {
            let mut services = self.history.0.iter().filter_map(|release| release.services.get(workload.service()));
            services.any(|recorded| recorded.settings == content_hash(workload))
        };
        if live.iter().filter(|object| object.is_workload() && !object.is_one_off()).all(is_recorded) {
            return Ok(None);
        }

        let (pods, stored) = tokio::join!(objects.pods(), cluster_images(objects));
        let pods = pods?;
        let mut content = snapshot::collect(&[], live, &[]);
        for workload in &mut content {
            let Some(unpinned) = Workload::read(workload) else { continue };
            add_digests(workload, |container, name| {
                let id = Image::of(unpinned.pod_annotation(IMAGE_IDS), container, name).id;
                let in_cluster = stored.get(name).filter(|image| Some(&image.digest) == id.as_ref());
                let running = snapshot::running_digest(&unpinned, container, name, &pods);
                running.or_else(|| in_cluster.map(|image| image.manifest.clone()))
            });
        }

        let release = self.history.next(summarize(&content), Cause::default(), now());
        Ok(release.map(|release| (Release { outcome: Outcome::Applied, ..release }, content)))
    }

    /// Loads the history, and adds the running state if it is missing. Call it before a build moves a tag.
    pub async fn load_and_adopt(objects: &Objects, live: &[Value]) -> anyhow::Result<Releases> {
        Releases::load(objects).await?.adopt(objects, live).await
    }

    /// The second step of [`Releases::load_and_adopt`].
    pub async fn adopt(mut self, objects: &Objects, live: &[Value]) -> anyhow::Result<Releases> {
        if let Some((release, content)) = self.unrecorded(objects, live).await? {
            self.add(objects, release, &content).await?;
        }
        Ok(self)
    }

    pub fn rollback_target(&self, number: Option<u32>) -> anyhow::Result<&Release> {
        self.history.rollback_target(number)
    }

    pub fn fallback(&self) -> Option<Fallback> {
        self.history.fallback()
    }

    pub fn has_any_succeeded(&self) -> bool {
        self.history.0.iter().any(Release::has_succeeded)
    }

    /// Whether the objects before this release were restored.
    pub fn was_undone(&self, number: u32) -> bool {
        self.history.0.iter().any(|release| release.number == number && release.outcome == Outcome::RolledBack)
    }

    /// COMPAT(0.3): gives the images that those versions have put in the record the digests with which they run.
    pub fn complete(&self, record: &mut Record) {
        let services = self.history.current().into_iter().flat_map(|release| release.services.values());
        for image in services.flat_map(|service| service.images.values()) {
            if let Some((_, digest)) = image.reference.split_once('@')
                && let Some(recorded) = record.images.get_mut(without_digest(&image.reference))
                && recorded.get(DIGEST).is_none()
                && recorded["Id"].as_str() == image.id.as_deref()
            {
                recorded[DIGEST] = digest.into();
            }
        }
    }

    /// Pins the images of a workload that has run without pins since before its first release.
    pub fn pin(&self, workload: &mut Value) {
        if let Some(current) = self.history.current() {
            snapshot::pin_as_in(workload, &current.services);
        }
    }

    /// Records the objects that are about to be applied. `None` if they are no release.
    pub async fn begin(
        &mut self,
        objects: &Objects,
        mut content: Vec<Value>,
        cause: Cause,
        pods: &[Pod],
    ) -> anyhow::Result<Option<Attempt>> {
        for object in &mut content {
            self.pin(object);
        }

        let Some(release) = self.history.next(summarize(&content), cause, now()) else {
            return Ok(self.history.current().map(|current| Attempt { number: current.number, is_repeated: true }));
        };
        self.review_current(pods);

        let attempt = Attempt { number: release.number, is_repeated: false };
        Ok(self.add(objects, release, &content).await?.then_some(attempt))
    }

    /// Marks the release that is about to be replaced as failed if it crashes, so that no rollback chooses it.
    fn review_current(&mut self, pods: &[Pod]) {
        let now = jiff::Timestamp::now();
        let changed = self.history.on_probation(now);
        let Some(number) = self.history.current().map(|current| current.number).filter(|_| !changed.is_empty()) else {
            return;
        };

        // A Job keeps the pods of its failed attempts.
        let is_suspect =
            |found: &Container| changed.contains(&found.pod.service()) && found.pod.restart_policy() == Some("Always");
        let mut containers = pods.iter().flat_map(containers::of_pod);
        if let Some(crashing) = containers.find(|found| is_suspect(found) && found.is_crashing(now)) {
            eprintln!("warning: release {number} counts as failed, because {} crashes", crashing.service);
            self.history.set_outcome(number, Outcome::Failed, false);
        }
    }

    /// Whether a rollback has left the project behind its files and tags.
    pub fn is_rolled_back(&self) -> bool {
        self.history.is_rolled_back()
    }

    /// Adds the next step to the error of a deployment that leaves a failed release in place.
    pub fn add_advice(&self, error: anyhow::Error) -> anyhow::Error {
        let failed = self.history.current().filter(|current| current.outcome != Outcome::Ready);
        let Some((failed, target)) = failed.zip(self.history.rollback_target(None).ok()) else { return error };
        if failed.number == target.number {
            return error;
        }

        // A failed step or dependency keeps the later services at their previous version.
        let state = match failed.outcome {
            Outcome::Applied => "is deployed",
            _ => "has not succeeded, and may be only partly applied",
        };
        anyhow!("{error:#}\nrelease {} {state}; `skiff compose rollback` returns to {}", failed.number, target.number)
    }

    /// `selected` has the services that the command has deployed, unless those are all.
    pub async fn finish(
        &mut self,
        objects: &Objects,
        attempt: Attempt,
        outcome: Outcome,
        selected: Option<&[&str]>,
    ) -> anyhow::Result<()> {
        let outcome = selected.map_or(outcome, |names| self.history.overall_outcome(outcome, names));

        let mut history = self.history.clone();
        history.set_outcome(attempt.number, outcome, attempt.is_repeated);
        if history == self.history {
            return Ok(());
        }

        Ok(self.save(objects, history).await?)
    }

    /// Returns false if its size, a quota or the user's role prevents that, which does not stop a deployment.
    async fn add(&mut self, objects: &Objects, release: Release, content: &[Value]) -> anyhow::Result<bool> {
        let number = release.number;
        let recording = || format!("recording release {number}");

        let reason = match pack(content) {
            Err(error @ ArchiveError::TooLarge(..)) => error.to_string(),
            packed => match self.store(objects, release, &packed.with_context(recording)?).await {
                Err(failure) if failure.is_forbidden() => failure.to_string(),
                displaced => {
                    for release in &displaced.during(recording)? {
                        archive::delete(objects, release).await?;
                    }
                    return Ok(true);
                }
            },
        };

        eprintln!("warning: this release is not recorded, so no rollback leads to it: {reason}");
        Ok(false)
    }

    /// Returns the releases that it displaces.
    async fn store(&mut self, objects: &Objects, mut release: Release, packed: &[u8]) -> failure::Result<Vec<Release>> {
        release.parts = archive::write(objects, release.number, packed).await?;

        let mut history = self.history.clone();
        let displaced = history.push(release);
        self.save(objects, history).await?;
        Ok(displaced)
    }

    async fn save(&mut self, objects: &Objects, history: History) -> failure::Result<()> {
        let text = skiff_json::to_string(&history).context("encoding the history")?;
        let mut stored = json!({
            "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": config_map_name(objects)},
            "data": {KEY: text, (version::KEY): version::CURRENT.to_string()},
        });

        // Without the lock, the servers would take this command for dead.
        if objects.is_locked()
            && let Some((number, change)) = history.unfinished()
        {
            stored["data"][change.key()] = number.to_string().into();
        }

        objects.apply(&stored, false).await?;

        self.history = history;
        Ok(())
    }

    /// Deletes all releases, with the secrets that they hold. The servers then free their images.
    pub async fn delete_all(objects: &Objects) -> anyhow::Result<()> {
        let releases = Releases::load(objects).await?;
        for release in &releases.history.0 {
            archive::delete(objects, release).await?;
        }
        Ok(objects.delete(&Identity::new("ConfigMap", &config_map_name(objects))).await?)
    }
}
