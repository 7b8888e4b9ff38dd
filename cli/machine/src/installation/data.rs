//! Removes what a stopped server or agent has left: cgroups with their processes, mounts and files.

use super::mounts::{self, Remover, entries, remove_if_empty};
use crate::service::settings::Settings;
use anyhow::Context as _;
use nix::mount::{MntFlags, umount2};
use prost::Message as _;
use skiff_network::Cidr;
use skiff_operations::service::layout::DEFAULT_DATA_DIR;
use skiff_runtime::cgroup::Cgroup;
use skiff_runtime::data_format;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

const KUBELET_DIR: &str = "/var/lib/kubelet";
/// The directories that Skiff creates in the kubelet directory.
const KUBELET_SUBDIRS: [&str; 4] = ["pods", "plugins", "plugins_registry", "device-plugins"];
/// Directories that hold the user's data or files, and that only `--purge` deletes.
const USER_DIRS: [&str; 3] = ["agent/volumes", "agent/seccomp", "server/manifests"];

/// A data directory.
#[derive(Debug, PartialEq)]
pub struct Data {
    pub dir: PathBuf,
    pub backup_dir: PathBuf,
    cgroup: String,
}

impl Data {
    pub fn of(settings: &Settings) -> Data {
        let dir = settings.data_dir();
        let backup_dir = settings.path("backup-dir").unwrap_or(dir.join("backups"));
        Data { dir, backup_dir, cgroup: settings.get("cgroup").unwrap_or("skiff".into()) }
    }

    /// Whether Skiff created the subdirectory `server` or `agent`. A custom data directory may have unrelated ones.
    pub fn has(&self, part: &str) -> bool {
        let dir = self.dir.join(part);
        let is_marked = [data_format::FILE, "ca.key", "node.key"].iter().any(|file| dir.join(file).is_file());
        is_marked || self.dir == Path::new(DEFAULT_DATA_DIR) && dir.exists()
    }

    /// Includes the volumes in the trash.
    pub fn volumes(&self) -> Vec<PathBuf> {
        let dir = self.dir.join(USER_DIRS[0]);
        let mut volumes = entries(&dir);

        volumes.retain(|path| !path.ends_with(".trash") && !path.ends_with(".incoming"));
        volumes.extend(entries(&dir.join(".trash")));
        volumes
    }

    /// The paths of replicated storage, if the node has used it.
    pub fn storage(&self) -> Option<skiff_ceph::Paths> {
        skiff_ceph::Paths::of(&self.dir.join("agent")).ok().filter(|paths| paths.data.exists())
    }

    pub fn backups(&self) -> Vec<PathBuf> {
        let mut files = entries(&self.backup_dir);
        files.retain(|file| file.is_file() && is_backup_name(&file.to_string_lossy()));
        files
    }

    /// The pod and Service ranges, if the agent has recorded them.
    pub fn ranges(&self) -> Vec<Cidr> {
        let stored = std::fs::read(self.dir.join("agent/welcome.pb")).unwrap_or_default();
        let welcome = skiff_proto::fleet::Welcome::decode(&stored[..]).unwrap_or_default();
        [welcome.cluster_cidr, welcome.service_cidr].iter().flat_map(|list| Cidr::list(list)).flatten().collect()
    }

    /// Kills the pods, their helpers and the data plane process. Local clusters have subtrees in the same cgroup.
    pub fn kill_pods(&self) -> anyhow::Result<()> {
        let recorded = std::fs::read(self.dir.join("agent/run/cgroup.json")).ok();
        let recorded: Option<Vec<Cgroup>> = recorded.and_then(|text| skiff_json::from_slice(&text).ok());
        let default_trees =
            || Cgroup::base().map(|base| base.child(self.cgroup.trim_start_matches('/'))).into_iter().collect();

        for cgroup in recorded.unwrap_or_else(default_trees) {
            let children = cgroup.dirs.iter().flat_map(|(_, dir)| entries(dir));
            let names: BTreeSet<_> =
                children.filter_map(|child| Some(child.file_name()?.to_str()?.to_owned())).collect();
            let is_pod_cgroup = |name: &&String| {
                name.starts_with("pod-") || ["pods", "burstable", "besteffort", "helpers"].contains(&name.as_str())
            };
            for name in names.iter().filter(is_pod_cgroup) {
                cgroup.child(name).destroy()?;
            }
            for (_, dir) in &cgroup.dirs {
                remove_if_empty(dir);
            }
        }
        Ok(())
    }

    fn kubelet_dir(&self) -> PathBuf {
        let dir =
            if self.dir == Path::new(DEFAULT_DATA_DIR) { KUBELET_DIR.into() } else { self.dir.join("agent/kubelet") };
        dir.canonicalize().unwrap_or(dir)
    }

    /// The directories with the pods' NFS and CSI mounts. If a kubelet uses the same one, only this agent's pods.
    fn volume_dirs(&self) -> Vec<PathBuf> {
        let dir = self.kubelet_dir();
        if !is_used_by_kubelet(&dir) {
            return KUBELET_SUBDIRS.iter().map(|name| dir.join(name)).collect();
        }
        entries(&self.dir.join("agent/pods"))
            .iter()
            .filter_map(|pod| Some(dir.join("pods").join(pod.file_name()?)))
            .collect()
    }

    /// Unmounts the pods' volumes. Their data is not touched.
    pub fn unmount(&self) -> anyhow::Result<()> {
        let dir = self.kubelet_dir();
        let volume_dirs = self.volume_dirs();
        // Unmounting one mount may propagate to others, or uncover them.
        loop {
            let all_mounts = mounts::read()?;
            let should_unmount = |mount: &&skiff_base::mountinfo::Mount| {
                let is_volume = volume_dirs.iter().any(|parent| mount.point.starts_with(parent));
                is_volume || mount.point == dir && mount.is_self_bind(&all_mounts) && !is_used_by_kubelet(&dir)
            };
            let Some(mount) = all_mounts.iter().rev().find(should_unmount) else { break };

            // A lazy unmount does not wait for an NFS server that is gone.
            umount2(&mount.point, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW)
                .with_context(|| format!("unmounting {}", mount.point.display()))?;
        }

        let remover = Remover::new(&[])?;
        for dir in &volume_dirs {
            remover.prune(dir);
        }
        remove_if_empty(&dir);
        Ok(())
    }

    /// Deletes the state of the server and the agent, and with `purge` also volumes and backups.
    pub fn remove(&self, purge: bool) -> anyhow::Result<()> {
        let parts: Vec<_> = ["server", "agent"].into_iter().filter(|part| self.has(part)).collect();
        // The format file marks a directory as Skiff's, so it stays as long as anything else does.
        let mut keep: Vec<_> = parts.iter().map(|part| self.dir.join(part).join(data_format::FILE)).collect();
        keep.push(self.backup_dir.clone());

        if let Some(storage) = self.storage() {
            Remover::new(&[])?.remove(&storage.run)?;
            let keeps_storage = !purge && storage.has_daemons();
            keep.extend(keeps_storage.then(|| self.dir.join("agent/storage")));
        }

        if !purge {
            keep.extend(USER_DIRS.map(|dir| self.dir.join(dir)).into_iter().filter(|dir| !entries(dir).is_empty()));
        } else if self.purges_backups()? {
            let repositories = self.backup_dir.join(skiff_backup::REPOSITORIES);
            let owners = entries(&repositories).into_iter().filter(|dir| is_repository_owner(dir));
            let partial = entries(&self.backup_dir).into_iter().filter(|file| is_unfinished_backup(file));
            owners.chain(partial).chain(self.backups()).try_for_each(|path| Remover::new(&[])?.remove(&path))?;
            remove_if_empty(&repositories);
            remove_if_empty(&self.backup_dir);
        }

        let remover = Remover::new(&keep)?;
        if parts.contains(&"agent") || !self.dir.exists() {
            let logs = self.dir.join("logs");
            self.remove_var_log(&remover)?;
            entries(&logs).iter().filter(|dir| is_pod_log(dir)).try_for_each(|dir| remover.remove(dir))?;
            remove_if_empty(&logs);
        }

        for dir in parts.iter().map(|part| self.dir.join(part)) {
            // The directory itself may be a disk of its own, or a link to one.
            entries(&dir).iter().try_for_each(|entry| remover.remove(entry))?;
            if entries(&dir) == [dir.join(data_format::FILE)] {
                std::fs::remove_file(dir.join(data_format::FILE))?;
            }
            remove_if_empty(&dir);
        }

        if self.backup_dir.starts_with(&self.dir) {
            remove_if_empty(&self.backup_dir);
        }
        if !parts.is_empty() || self.dir == Path::new(DEFAULT_DATA_DIR) {
            remove_if_empty(&self.dir);
        }
        Ok(())
    }

    /// Deletes this node's entries in `/var/log/pods` and `/var/log/containers`, which a kubelet may share.
    fn remove_var_log(&self, remover: &Remover) -> anyhow::Result<()> {
        if self.cgroup.trim_start_matches('/') != "skiff" {
            return Ok(());
        }

        let [pods, containers] = ["/var/log/pods", "/var/log/containers"].map(Path::new);
        let links = entries(containers);
        for log_dir in entries(&self.dir.join("logs")) {
            let shared = pods.join(log_dir.file_name().unwrap_or_default());
            // One of the two is a link to the other.
            let is_link = log_dir.read_link().is_ok_and(|target| target == shared);
            if is_link || shared.read_link().is_ok_and(|target| target == log_dir) {
                let pod_links =
                    links.iter().filter(|link| link.read_link().is_ok_and(|target| target.starts_with(&shared)));
                pod_links
                    .chain([&shared])
                    .chain(is_link.then_some(&log_dir))
                    .try_for_each(|path| remover.remove(path))?;
            }
        }
        [pods, containers].into_iter().for_each(remove_if_empty);
        Ok(())
    }

    /// Whether `--purge` deletes the backups. It does not if they are on another mount, such as a file server.
    pub fn purges_backups(&self) -> anyhow::Result<bool> {
        let all_mounts = mounts::read()?;
        let mount_of = |path: &Path| {
            let path = path.ancestors().find_map(|path| path.canonicalize().ok())?;
            all_mounts.iter().map(|mount| &mount.point).filter(|point| path.starts_with(point)).max()
        };
        Ok(mount_of(&self.dir) == mount_of(&self.backup_dir))
    }

    /// The paths that remain after [`Data::remove`].
    pub fn leftovers(&self) -> Vec<PathBuf> {
        let is_part = |path: &PathBuf| ["server", "agent"].iter().any(|part| path.ends_with(part) && self.has(part));
        let expand = |path: PathBuf| if is_part(&path) { entries(&path) } else { vec![path] };
        let mut paths: Vec<_> = entries(&self.dir).into_iter().flat_map(expand).collect();
        paths.retain(|path| !path.ends_with(data_format::FILE));

        if !self.backups().is_empty() && !paths.contains(&self.backup_dir) {
            paths.push(self.backup_dir.clone());
        }
        paths
    }
}

/// A server that stops during a backup leaves `.NAME.unfinished`.
fn is_unfinished_backup(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with('.') && name.ends_with(".unfinished") && file.is_file()
}

/// Whether a server gave a file this name, which ends in `-20260131T120000Z.tar.gz`. The folder may hold other files.
fn is_backup_name(name: &str) -> bool {
    let time = name.trim_end_matches(".age").strip_suffix(".tar.gz").and_then(|stem| stem.rsplit_once('-'));
    time.is_some_and(|(_, time)| jiff::civil::DateTime::strptime("%Y%m%dT%H%M%SZ", time).is_ok())
}

fn is_used_by_kubelet(dir: &Path) -> bool {
    ["pki", "cpu_manager_state"].iter().any(|name| dir.join(name).exists())
}

/// Whether a directory is named `NAMESPACE_NAME_UID`, and has only `CONTAINER/ATTEMPT.log*`.
fn is_pod_log(dir: &Path) -> bool {
    let name = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let is_log =
        |file: &PathBuf| name(file).split_once(".log").is_some_and(|(attempt, _)| attempt.parse::<u32>().is_ok());
    let is_container = |container: &PathBuf| container.is_dir() && entries(container).iter().all(is_log);
    dir.is_dir() && name(dir).split('_').count() >= 3 && entries(dir).iter().all(is_container)
}

/// Whether a folder of repositories is named `SERVER-CLUSTER`, like a backup beside them. Users may have others.
fn is_repository_owner(dir: &Path) -> bool {
    let name = dir.file_name().unwrap_or_default().to_string_lossy();
    let is_named =
        |file: &PathBuf| file.file_name().is_some_and(|file| file.to_string_lossy().contains(&format!("-{name}-")));
    let has_cluster_id =
        name.rsplit_once('-').is_some_and(|(_, id)| id.len() == 8 && u32::from_str_radix(id, 16).is_ok());
    has_cluster_id && dir.ancestors().nth(2).is_some_and(|folder| entries(folder).iter().any(is_named))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognises_the_names_that_servers_give_backups() {
        let series = skiff_backup::Series::new("scheduled", "s1", 7);
        assert!([false, true].into_iter().all(|age| is_backup_name(&series.name(jiff::Timestamp::UNIX_EPOCH, age))));
        assert!(!is_backup_name("photos-2026.tar.gz"));
    }
}
