//! Turns a project's objects into releases, and finds those that the history lacks.

pub mod archive;
mod late;
pub mod migration;
pub mod snapshot;
mod summary;

use crate::containers::{self, Container};
use anyhow::Context as _;
use skiff_client::failure::if_permitted;
use skiff_client::kinds::Pod;
use skiff_compose::archive::{ArchiveError, pack};
use skiff_compose::{PARTS, WORKLOADS};
use skiff_deploy::cluster::object::Object as _;
use skiff_deploy::cluster::objects::Objects;
use skiff_deploy::cluster::pod_spec::ServiceSpec as _;
use skiff_deploy::releases::stored::{self, Attempt, NewRelease};
use skiff_json::Value;
use skiff_types::{base64, meta};
use summary::summarize;

pub use skiff_deploy::releases::summary::content_hash;
pub use skiff_deploy::releases::{Cause, Fallback, History, Inputs, Outcome, Release};

#[derive(Clone)]
pub struct Releases {
    history: History,
}

fn now() -> String {
    meta::format_time(jiff::Timestamp::now())
}

/// `None` if the objects are too large, which does not stop a deployment.
fn with_archive(release: Release, content: &[Value]) -> anyhow::Result<Option<NewRelease>> {
    let packed = match pack(content) {
        Err(error @ ArchiveError::TooLarge(..)) => {
            eprintln!("warning: {}", stored::not_recorded(&error));
            return Ok(None);
        }
        packed => packed.with_context(|| format!("recording release {}", release.number))?,
    };
    Ok(Some(NewRelease { release, archive: base64::encode(&packed), corrections: Vec::new() }))
}

impl Releases {
    pub async fn load(objects: &Objects) -> anyhow::Result<Releases> {
        Ok(Releases { history: stored::load(objects).await? })
    }

    /// The stored releases, and the running state if it is missing from them. It writes nothing.
    pub async fn history(objects: &Objects) -> anyhow::Result<History> {
        // The role `view` may not read Secrets. A deployment records its release first, so the history is read last.
        let mut live = objects.list(&WORKLOADS).await?;
        let parts = match if_permitted(objects.list(&PARTS).await)? {
            Some(parts) => parts,
            None => {
                let visible: Vec<_> = PARTS.into_iter().filter(|kind| *kind != "Secret").collect();
                if_permitted(objects.list(&visible).await)?.unwrap_or_default()
            }
        };
        live.extend(parts);

        let mut releases = Releases::load(objects).await?;
        releases.correct_late(objects, &live).await?;
        if let Some((release, _)) = migration::unrecorded(&releases.history, objects, &live).await? {
            releases.history.push(release);
        }
        Ok(releases.history)
    }

    /// Marks the current release as ready if it has failed, but serves now. Returns whether it has.
    async fn correct_late(&mut self, objects: &Objects, live: &[Value]) -> anyhow::Result<bool> {
        let Some(failed) = self.history.current_mut().filter(|current| current.outcome == Outcome::Failed) else {
            return Ok(false);
        };

        let serves = late::serves(objects, failed, live).await?;
        if serves {
            failed.outcome = Outcome::Ready;
        }
        Ok(serves)
    }

    /// Adds the running state if it is missing, corrects the outcome of a release that serves late, and stores that
    /// unless this is a dry run. Call it before a build moves a tag.
    pub async fn adopt(mut self, objects: &Objects, live: &[Value], is_dry_run: bool) -> anyhow::Result<Releases> {
        if self.correct_late(objects, live).await? && !is_dry_run {
            if_permitted(stored::save(objects, &self.history).await)?;
        }

        let Some((release, content)) = migration::unrecorded(&self.history, objects, live).await? else {
            return Ok(self);
        };
        if is_dry_run {
            self.history.push(release);
            return Ok(self);
        }

        if let Some(new) = with_archive(release, &content)? {
            stored::add(objects, &new).await?;
        }
        Releases::load(objects).await
    }

    pub fn recorded(&self) -> &History {
        &self.history
    }

    /// Gives the current release the files and profiles of a command that has produced the same objects from them.
    pub async fn amend_inputs(&self, objects: &Objects, inputs: &Inputs) -> anyhow::Result<()> {
        let mut history = self.history.clone();
        let Some(current) = history.current_mut() else { return Ok(()) };
        let is_known = |known: &Inputs| Inputs { options: inputs.options.clone(), ..known.clone() } == *inputs;
        if current.cause.inputs.as_ref().is_some_and(is_known) {
            return Ok(());
        }

        current.cause.inputs = Some(inputs.clone());
        if_permitted(stored::save(objects, &history).await)?;
        Ok(())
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

    /// The releases once a new one has been undone.
    pub fn after_undoing(&self, new: &NewRelease) -> Releases {
        let mut history = self.history.clone();
        history.push(Release { outcome: Outcome::RolledBack, ..new.release.clone() });
        Releases { history }
    }

    /// Pins the images of a workload that has run without pins since before its first release.
    pub fn pin(&self, workload: &mut Value) {
        if let Some(current) = self.history.current() {
            snapshot::pin_as_in(workload, &current.services);
        }
    }

    /// The release that these objects would be. `None` if they are none, or cannot be recorded.
    pub fn attempt(&self, mut content: Vec<Value>, mut cause: Cause, pods: &[Pod]) -> anyhow::Result<Option<Attempt>> {
        // Only `up` chooses a project's files.
        cause.inputs = cause.inputs.or_else(|| self.history.current()?.cause.inputs.clone());
        for object in &mut content {
            self.pin(object);
        }

        let Some(release) = self.history.next(summarize(&content), cause, now()) else {
            return Ok(self.history.current().map(|current| Attempt {
                number: current.number,
                new: None,
                selected: None,
            }));
        };

        let number = release.number;
        let Some(mut new) = with_archive(release, &content)? else { return Ok(None) };
        new.corrections.extend(self.crashed_release(pods).map(|crashed| (crashed, Outcome::Failed)));
        Ok(Some(Attempt { number, new: Some(new), selected: None }))
    }

    /// The release that is about to be replaced, if it crashes. It then counts as failed, so no rollback chooses it.
    fn crashed_release(&self, pods: &[Pod]) -> Option<u32> {
        let now = jiff::Timestamp::now();
        let changed = self.history.on_probation(now);
        let number = self.history.current()?.number;

        // A Job keeps the pods of its failed attempts.
        let is_suspect =
            |found: &Container| changed.contains(&found.pod.service()) && found.pod.restart_policy() == Some("Always");
        let mut containers = pods.iter().flat_map(containers::of_pod);
        let crashing = containers.find(|found| is_suspect(found) && found.is_crashing(now))?;

        eprintln!("warning: release {number} counts as failed, because {} crashes", crashing.service);
        Some(number)
    }

    /// Whether a rollback has left the project behind its files and tags.
    pub fn is_rolled_back(&self) -> bool {
        self.history.is_rolled_back()
    }
}
