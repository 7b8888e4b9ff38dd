//! A local cluster's directory: its manifest and the entries that it owns.
//!
//! The user chooses the directory, so it is never deleted recursively. A new cluster needs an empty one, and removal
//! deletes a fixed list of entries.

use crate::migration::{self, FoundCluster, has_run};
use crate::plan;
use crate::publish::PublishedPort;
use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};
use skiff_base::atomic::{AtomicFile, Durability};
use skiff_base::mountinfo;
use skiff_client::MergedKubeconfig;
use skiff_runtime::data_format;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The supervisor's socket.
pub const SOCKET: &str = "supervisor.sock";
/// The supervisor's [`crate::spec::SupervisorSpec`].
pub const SPEC: &str = "supervisor.json";
/// The supervisor's output.
pub const LOG: &str = "supervisor.log";
/// Holds the one copy of the binary that the pod helpers of all nodes run.
pub const BINARY_CACHE: &str = ".skiff-cache";
const MANIFEST: &str = "skiff-cluster.json";
const UNFINISHED: &str = ".skiff-cluster.tmp";
/// The cluster's files apart from those of its nodes. The two that identify it come last, so that an interrupted
/// removal can be repeated.
const FILES: [&str; 11] = [
    "kubeconfig",
    "subnet",
    "overlay",
    "families",
    SOCKET,
    LOG,
    UNFINISHED,
    data_format::UNFINISHED,
    data_format::FILE,
    SPEC,
    MANIFEST,
];
/// The directories that a server or agent creates in its data directory.
const NODE_DIRS: [&str; 3] = ["server", "agent", "logs"];

/// Cluster settings that persist across reboots.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub servers: usize,
    pub agents: usize,
    /// The API's port on 127.0.0.1; 0 until the first start.
    pub port: u16,
    /// Flags passed to every server and agent.
    pub node_flags: Vec<String>,
    /// The directory existed before the cluster, so it is not removed with it.
    pub keep_folder: bool,
    #[serde(default)]
    pub published: Vec<PublishedPort>,
    /// The kubeconfig files that have a context for this cluster while it runs.
    #[serde(default)]
    pub merged: Vec<MergedKubeconfig>,
}

/// A folder that holds a local cluster.
#[derive(Debug)]
pub struct Folder {
    pub dir: PathBuf,
    pub manifest: Manifest,
}

impl Folder {
    /// Reads the cluster in `dir`, if there is one. Changes nothing.
    ///
    /// # Errors
    /// A newer release wrote the folder, or its manifest is damaged.
    pub fn find(dir: &Path) -> Result<Option<Folder>> {
        let file = dir.join(MANIFEST);
        let manifest = if file.exists() {
            data_format::check(dir)?;
            let bytes = fs::read(&file).with_context(|| format!("read {}", file.display()))?;
            let manifest = skiff_json::from_slice(&bytes);
            Some(manifest.with_context(|| format!("{} is corrupt; delete it to have it rebuilt", file.display()))?)
        } else {
            let found = migration::find_cluster(dir, &dir.join(SPEC));
            found.map(|FoundCluster { servers, agents, port }| Manifest {
                servers,
                agents,
                port,
                ..Manifest::default()
            })
        };
        Ok(manifest.map(|manifest| Folder { dir: dir.to_owned(), manifest }))
    }

    /// Opens the cluster in `dir`, or initializes a new one if the directory is missing or empty.
    ///
    /// # Errors
    /// Fails as [`Folder::find`] does, or if the directory contains other files.
    pub fn claim(dir: &Path) -> Result<Folder> {
        let folder = match Folder::find(dir)? {
            Some(folder) => folder,
            None => {
                let keep_folder = dir.exists();
                fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
                if let Some(name) = entries(dir).iter().find(|name| *name != "lost+found" && *name != UNFINISHED) {
                    bail!(
                        "{} is not empty (it has {name:?}) and holds no local cluster; specify an empty or new directory with --dir",
                        dir.display()
                    );
                }
                Folder { dir: dir.to_owned(), manifest: Manifest { keep_folder, ..Manifest::default() } }
            }
        };

        folder.save()?;
        data_format::mark(dir)?;
        Ok(folder)
    }

    /// The names of the cluster's servers and agents, servers first.
    pub fn nodes(&self) -> Vec<String> {
        node_names(self.manifest.servers, self.manifest.agents)
    }

    /// Raises the number of servers and agents to at least these values, and saves the manifest.
    ///
    /// # Errors
    /// Fails if there are too many nodes, or if an unrelated file has a name that a new node needs.
    pub fn grow(&mut self, servers: usize, agents: usize) -> Result<()> {
        let servers = servers.max(self.manifest.servers);
        let agents = agents.max(self.manifest.agents);
        plan::check_size(servers, agents)?;

        let existing = self.nodes();
        for node in node_names(servers, agents).iter().filter(|node| !existing.contains(node)) {
            let files = [self.dir.join(node), self.dir.join(format!("{node}.log"))];
            if let Some(conflicting) = files.iter().find(|file| file.symlink_metadata().is_ok())
                && !has_run(&self.dir, node)
            {
                bail!(
                    "cannot add the node {node}: {} does not belong to the cluster; move it away",
                    conflicting.display()
                );
            }
        }

        self.manifest.servers = servers;
        self.manifest.agents = agents;
        self.save()
    }

    /// Writes the manifest atomically, if it has changed.
    pub fn save(&self) -> Result<()> {
        let file = self.dir.join(MANIFEST);
        let temp_path = self.dir.join(UNFINISHED);
        let bytes = skiff_json::to_vec_pretty(&self.manifest)?;
        if fs::read(&file).is_ok_and(|stored| stored == bytes) {
            return Ok(());
        }

        let written = AtomicFile::new(&file, Durability::Durable).via(temp_path).write(&bytes);
        written.with_context(|| format!("write {}", file.display()))
    }

    /// Deletes the files of a stopped cluster. Returns the names of the remaining entries.
    ///
    /// # Errors
    /// Fails if there is a mount among a node's files, or if an entry cannot be deleted.
    pub fn remove(self) -> Result<Vec<String>> {
        // COMPAT(0.1): in reverse, so that an interrupted removal of such a cluster leaves nodes that are numbered from
        // 1.
        for node in self.nodes().iter().rev() {
            for dir in NODE_DIRS.map(|name| self.dir.join(node).join(name)) {
                reject_mounts(&dir)?;
                ignore_not_found(skiff_runtime::remove_dir_all(&dir), &dir)?;
            }
            remove_scheduled_backups(&self.dir.join(node).join("backups"), node)?;
            let _ = fs::remove_dir(self.dir.join(node));
            let log = self.dir.join(format!("{node}.log"));
            ignore_not_found(fs::remove_file(&log), &log)?;
        }

        let cache = self.dir.join(BINARY_CACHE);
        ignore_not_found(skiff_runtime::remove_dir_all(&cache), &cache)?;
        for file in FILES.map(|name| self.dir.join(name)) {
            ignore_not_found(fs::remove_file(&file), &file)?;
        }

        if !self.manifest.keep_folder {
            let _ = fs::remove_dir(&self.dir);
        }
        Ok(entries(&self.dir))
    }
}

/// A backup that a user has requested stays, as do those on another disk.
fn remove_scheduled_backups(dir: &Path, server: &str) -> Result<()> {
    if dir.is_symlink() || reject_mounts(dir).is_err() {
        return Ok(());
    }

    for name in entries(dir) {
        let is_scheduled = name.starts_with(&format!("scheduled-{server}-")) && name.ends_with("Z.tar.gz");
        if is_scheduled || name == format!(".{server}.unfinished") {
            ignore_not_found(fs::remove_file(dir.join(name)), dir)?;
        }
    }

    // The backups that a user has taken stay, and need the repositories.
    let repositories = dir.join("repositories");
    let are_all_from_server = entries(&repositories).iter().all(|owner| owner.starts_with(&format!("{server}-")));
    if entries(dir) == ["repositories"] && are_all_from_server {
        ignore_not_found(skiff_runtime::remove_dir_all(repositories), dir)?;
    }

    if entries(dir).is_empty() {
        ignore_not_found(fs::remove_dir(dir), dir)?;
    }
    Ok(())
}

fn node_names(servers: usize, agents: usize) -> Vec<String> {
    (1..=servers).map(|number| format!("s{number}")).chain((1..=agents).map(|number| format!("a{number}"))).collect()
}

fn entries(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut names: Vec<String> = entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    names
}

/// The cluster's mounts were released with its mount namespace, so any remaining mount exposes the user's files.
fn reject_mounts(dir: &Path) -> Result<()> {
    let Ok(dir) = dir.canonicalize() else { return Ok(()) };
    for mount in mountinfo::read().context("read the mount table")? {
        if mount.point.starts_with(&dir) {
            let point = mount.point.display();
            bail!("{point} is a mount point among the cluster's files; unmount it and run `skiff down` again");
        }
    }
    Ok(())
}

fn ignore_not_found(removed: io::Result<()>, path: &Path) -> Result<()> {
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("remove {}", path.display()))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_test_support::{TempDir, temp_dir};

    fn folder_with(root: &TempDir, files: &[(&str, &str)]) -> PathBuf {
        let dir = root.path().join("cluster");
        for (file, text) in files {
            fs::create_dir_all(dir.join(file).parent().unwrap()).unwrap();
            fs::write(dir.join(file), text).unwrap();
        }
        dir
    }

    #[test]
    fn files_with_our_names_do_not_make_a_cluster() {
        let names = ["kubeconfig", "subnet", "supervisor.json", "s1.log", "s1/server/ca.key"];
        let root = temp_dir("foreign");
        let dir = folder_with(&root, &names.map(|name| (name, "{}")));

        assert!(Folder::find(&dir).unwrap().is_none());
        assert!(Folder::claim(&dir).unwrap_err().to_string().contains("is not empty"));
        assert_eq!(entries(&dir).len(), names.len());
    }

    #[test]
    fn cluster_of_an_older_release_is_removed_from_among_other_files() {
        let spec = r#"{"instance": "l0a1b2c", "dir": "/x", "socket": "/x/s", "subnet": "", "uplink": true, "port": 0, "tied": false}"#;
        let ours = ["s1.log", "s1/server/ca.key", "a1.log", "a1/agent/lock", "a1/logs/x", "a2.log", "a2/agent/lock"];
        let mut files = vec![(SPEC, spec), ("kubeconfig", "server: https://127.0.0.1:40123\n")];

        files.extend(ours.iter().chain(&["thesis.txt", "a2/notes", "a3/agent/notes"]).map(|name| (*name, "")));
        let root = temp_dir("older");
        let dir = folder_with(&root, &files);
        let mut folder = Folder::claim(&dir).unwrap();

        assert_eq!(folder.manifest, Manifest { servers: 1, agents: 2, port: 40123, ..Manifest::default() });
        assert!(folder.grow(1, 3).unwrap_err().to_string().contains("cannot add the node a3"));
        assert_eq!(folder.remove().unwrap(), ["a2", "a3", "thesis.txt"]);
        assert_eq!(entries(&dir.join("a2")), ["notes"]);
    }

    #[test]
    fn folder_is_removed_only_if_the_cluster_created_it() {
        let root = temp_dir("new");
        let dir = folder_with(&root, &[]);
        let mut folder = Folder::claim(&dir).unwrap();

        folder.grow(3, 2).unwrap();
        folder.grow(1, 4).unwrap();
        assert!(folder.grow(1, usize::MAX).is_err());

        let found = Folder::find(&dir).unwrap().unwrap();
        assert_eq!((found.manifest.servers, found.manifest.agents), (3, 4));

        found.remove().unwrap();
        fs::create_dir(&dir).unwrap();
        Folder::claim(&dir).unwrap().remove().unwrap();
        fs::remove_dir(dir).unwrap();
    }

    #[test]
    fn removal_takes_the_scheduled_backups_and_leaves_requested_ones() {
        let root = temp_dir("backups");
        let mut folder = Folder::claim(root.path()).unwrap();
        folder.grow(2, 0).unwrap();
        for (server, reason) in [("s1", "scheduled"), ("s2", "scheduled"), ("s2", "manual")] {
            let dir = root.path().join(server).join("backups");
            fs::create_dir_all(&dir).unwrap();
            fs::write(dir.join(format!("{reason}-{server}-0000abcd-20260101T000000Z.tar.gz")), "").unwrap();
        }

        assert_eq!(folder.remove().unwrap(), ["s2"]);
        assert_eq!(entries(&root.path().join("s2/backups")), ["manual-s2-0000abcd-20260101T000000Z.tar.gz"]);
    }
}
