//! The files of an upgrade. They are in the directory `.NAME.upgrade` beside the installed binary, so that a rename
//! replaces it atomically.

use anyhow::{Context as _, bail, ensure};
use skiff_base::atomic::{AtomicFile, Durability};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub const RUNNING: &str = "/proc/self/exe";

pub struct Files {
    pub installed: PathBuf,
    pub dir: PathBuf,
}

impl Files {
    pub fn of_this_process() -> anyhow::Result<Files> {
        let running = std::env::current_exe().context("finding this binary")?;
        Files::of(&running).with_context(|| format!("the name of {} is not UTF-8", running.display()))
    }

    /// `running` is the installed binary or the one on trial, as the kernel names it.
    fn of(running: &Path) -> Option<Files> {
        let parent = running.parent()?;
        let on_trial = || parent.file_name()?.to_str()?.strip_prefix('.')?.strip_suffix(".upgrade");
        let (parent, name) = match on_trial() {
            Some(name) => (parent.parent()?, name),
            None => (parent, running.file_name()?.to_str()?.trim_end_matches(" (deleted)")),
        };
        Some(Files { installed: parent.join(name), dir: parent.join(format!(".{name}.upgrade")) })
    }

    /// A verified binary.
    pub fn binary(&self, sha256: &str) -> anyhow::Result<PathBuf> {
        ensure!(is_sha256(sha256), "{sha256:?} is not a SHA-256");
        Ok(self.dir.join(sha256))
    }

    /// The SHA-256 of every verified binary.
    pub fn list(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok()).filter(|name| is_sha256(name)).collect()
    }

    /// Holds the version that a staged binary has printed.
    pub fn version(&self, sha256: &str) -> PathBuf {
        self.dir.join(format!("version-{sha256}"))
    }

    pub fn versions(&self) -> BTreeMap<String, String> {
        let staged = self.list().into_iter();
        staged.filter_map(|sha256| fs::read_to_string(self.version(&sha256)).ok().map(|text| (sha256, text))).collect()
    }

    /// A hard link to the binary on trial. Its name becomes the process name.
    pub fn trial(&self) -> PathBuf {
        self.dir.join("skiff")
    }

    /// Holds the SHA-256 of the binary that ran before this one.
    pub fn predecessor(&self, sha256: &str) -> PathBuf {
        self.dir.join(format!("before-{sha256}"))
    }

    pub fn failure(&self) -> PathBuf {
        self.dir.join("failure")
    }

    /// Takes the lock that a transfer or a watchdog holds. It waits briefly for a watchdog that is about to exit.
    pub async fn lock(&self) -> anyhow::Result<File> {
        let dir = File::open(&self.dir).with_context(|| format!("opening {}", self.dir.display()))?;
        for _ in 0..100 {
            if dir.try_lock().is_ok() {
                return Ok(dir);
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        bail!("a transfer or a trial of another binary is in progress; try again when it has ended")
    }

    pub fn is_locked(&self) -> bool {
        File::open(&self.dir).is_ok_and(|dir| dir.try_lock_shared().is_err())
    }

    /// Links the trial file, and retains the running binary `running_digest` for a rollback after the confirmation.
    pub fn prepare_trial(&self, running_digest: &str, sha256: &str) -> anyhow::Result<()> {
        let retained = self.binary(running_digest)?;
        let is_linked =
            || is_same_file(&self.installed, RUNNING.as_ref()) && fs::hard_link(&self.installed, &retained).is_ok();
        if !retained.exists() && !is_linked() {
            let partial = self.dir.join("partial");
            fs::copy(RUNNING, &partial)?;
            let copy = File::open(&partial)?;
            AtomicFile::new(&retained, Durability::OldOrNew).via(partial).commit(&copy)?;
        }

        fs::write(self.predecessor(sha256), running_digest)?;
        let _ = fs::remove_file(self.failure());
        let _ = fs::remove_file(self.trial());
        Ok(fs::hard_link(self.binary(sha256)?, self.trial())?)
    }

    /// Installs the running binary. A repeated call succeeds.
    pub fn confirm(&self) -> anyhow::Result<()> {
        if is_same_file(&self.installed, RUNNING.as_ref()) {
            // Another service that runs from this file may have installed it. The watchdog still has to exit.
            let _ = fs::remove_file(self.trial());
            return Ok(());
        }
        ensure!(is_same_file(&self.trial(), RUNNING.as_ref()), "the trial has ended");
        fs::rename(self.trial(), &self.installed)?;
        tracing::info!(path = %self.installed.display(), "upgrade: installed the running binary");
        Ok(File::open(self.dir.join(".."))?.sync_all()?)
    }
}

fn is_sha256(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

pub fn is_same_file(left: &Path, right: &Path) -> bool {
    let identity = |path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    identity(left).is_some_and(|left| Some(left) == identity(right))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_installed_binary_in_every_phase() {
        for running in ["sk", "sk (deleted)", ".sk.upgrade/skiff", ".sk.upgrade/skiff (deleted)"] {
            let files = Files::of(&Path::new("/usr/bin").join(running)).unwrap();
            assert_eq!(
                (files.installed.to_str(), files.dir.to_str()),
                (Some("/usr/bin/sk"), Some("/usr/bin/.sk.upgrade"))
            );
            assert!(files.binary("../sh").is_err());
        }
    }
}
