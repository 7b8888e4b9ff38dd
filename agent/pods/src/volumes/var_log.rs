//! The kubelet's log layout, which log collectors read: `/var/log/pods/NAMESPACE_POD_UID/CONTAINER/N.log`, and a link
//! to each such file in `/var/log/containers`.
//!
//! The agent always reaches a pod's logs through its own log directory. On a host's main node, the entry there is a
//! link into `/var/log/pods`. It tells this node's pods from another kubelet's, and keeps older releases working.

use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use skiff_runtime::Mount;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};

const VAR_LOG: &str = "/var/log";
/// The kubelet cuts link names to this length, before `.log`.
const STEM_BYTES_MAX: usize = 251;

/// The location of a node's `/var/log`.
#[derive(Debug, Clone)]
pub enum VarLog {
    /// The host's directory, which holds the files.
    Host(PathBuf),
    /// A directory that stands in for it in pods, for a node that shares its host. The files stay in `pods`, the
    /// agent's log directory.
    Private { dir: PathBuf, pods: PathBuf },
}

impl VarLog {
    fn dir(&self) -> &Path {
        let (VarLog::Host(dir) | VarLog::Private { dir, .. }) = self;
        dir
    }

    /// Creates the directories, which collectors expect before the first pod.
    pub fn create(&self) -> io::Result<()> {
        if let VarLog::Private { pods, .. } = self {
            create_dir(pods)?;
        }
        ["pods", "containers"].into_iter().try_for_each(|name| create_dir(&self.dir().join(name)))
    }

    /// The location of a hostPath, if it differs from the path.
    pub fn to_host_path(&self, path: &str) -> Option<PathBuf> {
        let VarLog::Private { dir, pods } = self else { return None };
        let rest = Path::new(path).strip_prefix(VAR_LOG).ok()?;
        let is_redirected = rest.as_os_str().is_empty() || rest.starts_with("containers");
        rest.strip_prefix("pods").map(|rest| pods.join(rest)).ok().or_else(|| is_redirected.then(|| dir.join(rest)))
    }

    /// Adds the pods' logs to each mount of a private `/var/log`.
    pub fn add_mounts(&self, mounts: &mut Vec<Mount>) {
        let VarLog::Private { dir, pods } = self else { return };
        for index in (0..mounts.len()).rev() {
            let mount = mounts[index].clone();
            if mount.source == *dir && mount.sub_path.is_empty() {
                let target = format!("{}/pods", mount.target.trim_end_matches('/'));
                mounts.insert(index + 1, Mount { source: pods.clone(), target, ..mount });
            } else if mount.source == *dir && mount.sub_path == "pods" {
                mounts[index] = Mount { source: pods.clone(), sub_path: String::new(), ..mount };
            }
        }
    }

    /// The entry in the host's `/var/log/pods` for `log_dir`, a pod's entry in the agent's log directory.
    fn shared(&self, log_dir: &Path) -> Option<PathBuf> {
        let VarLog::Host(dir) = self else { return None };
        Some(dir.join("pods").join(log_dir.file_name()?))
    }

    /// Puts a pod's logs into `/var/log/pods`. After an error they are written to `log_dir` itself.
    pub fn place(&self, log_dir: &Path) -> io::Result<()> {
        let Some(shared) = self.shared(log_dir) else { return Ok(()) };
        if log_dir.is_symlink() || !log_dir.exists() {
            // The host may empty `/var/log` when it boots.
            create_dir(&shared).inspect_err(|_| drop(fs::remove_file(log_dir)))?;
            log_dir.parent().map_or(Ok(()), create_dir)?;
            return if log_dir.is_symlink() { Ok(()) } else { symlink(&shared, log_dir) };
        }

        if shared.is_symlink() && shared.is_dir() {
            return Ok(());
        }

        // COMPAT(0.1): the pod is from that release. Its helper rotates by path, so the move has to be atomic.
        let _ = fs::remove_file(&shared);
        symlink(&shared, &shared)?;
        renameat2(AT_FDCWD, log_dir, AT_FDCWD, &shared, RenameFlags::RENAME_EXCHANGE).or_else(|_| {
            // On another file system, open files cannot move.
            fs::remove_file(&shared).and_then(|()| symlink(std::path::absolute(log_dir)?, &shared))
        })
    }

    /// Links the log of one container instance into `/var/log/containers`.
    pub fn link(&self, log_dir: &Path, container: &str, attempt: u32, id: &str) -> io::Result<()> {
        let name = log_dir.file_name().unwrap_or_default().to_string_lossy();
        let (namespace, rest) = name.split_once('_').unwrap_or_default();
        let mut stem = format!("{}_{namespace}_{container}-{id}", rest.split_once('_').unwrap_or_default().0);
        stem.truncate(STEM_BYTES_MAX);

        let link = self.dir().join("containers").join(stem + ".log");
        let target = self.shared(log_dir).unwrap_or_else(|| Path::new(VAR_LOG).join("pods").join(&*name));
        let target = target.join(container).join(format!("{attempt}.log"));

        if link.read_link().is_ok_and(|existing| existing == target) {
            return Ok(());
        }
        let _ = fs::remove_file(&link);
        self.create().and_then(|()| symlink(target, link))
    }

    /// Removes the links of a pod whose files are gone.
    pub fn remove_dead_links(&self, log_dir: &Path) {
        // A link's name starts with its pod's, which saves reading the links of all other pods.
        let name = log_dir.file_name().unwrap_or_default().to_string_lossy();
        let mut prefix = format!("{}_", name.split('_').nth(1).unwrap_or_default());
        prefix.truncate(STEM_BYTES_MAX);

        let links = fs::read_dir(self.dir().join("containers")).into_iter().flatten().flatten();
        for link in links.filter(|link| link.file_name().as_encoded_bytes().starts_with(prefix.as_bytes())) {
            let Ok(target) = link.path().read_link() else { continue };
            let Some(pod) = target.ancestors().nth(2).filter(|pod| pod.file_name() == log_dir.file_name()) else {
                continue;
            };
            if target.strip_prefix(pod).is_ok_and(|file| !log_dir.join(file).exists()) {
                let _ = fs::remove_file(link.path());
            }
        }
    }

    /// Removes a pod's logs with their links. `remove_all` acts like [`skiff_tree::remove_dir_all`].
    pub fn remove(&self, log_dir: &Path, remove_all: impl Fn(&Path) -> io::Result<()>) -> io::Result<()> {
        let remove = |path: &Path| match remove_all(path) {
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(()),
            other => other,
        };

        // The link in the agent's directory goes last, so that an interrupted removal is found again.
        let link_target = || log_dir.read_link().ok().filter(|target| target.file_name() == log_dir.file_name());
        if let Some(shared) = self.shared(log_dir).or_else(link_target) {
            remove(&shared)?;
        }

        if !log_dir.is_symlink() {
            remove(log_dir)?;
        }
        self.remove_dead_links(log_dir);
        remove(log_dir)
    }
}

fn create_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o750).create(dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moves_old_logs_and_removes_only_its_own() {
        let temp = skiff_test_support::temp_dir("var-log");
        let dir = temp.path().join("dir");
        let var_log = VarLog::Host(dir.join("log"));
        let own = dir.join("logs/shop_web_uid");

        var_log.create().unwrap();
        fs::create_dir_all(own.join("main")).unwrap();
        fs::write(own.join("main/0.log"), "old").unwrap();
        let foreign = dir.join("log/containers/other.log");
        symlink("/var/log/pods/shop_web_other/main/0.log", &foreign).unwrap();

        for _ in 0..2 {
            var_log.place(&own).unwrap();
            var_log.link(&own, "main", 0, "abc").unwrap();
        }

        assert!(own.is_symlink() && !dir.join("log/pods/shop_web_uid").is_symlink());
        assert_eq!(fs::read_to_string(dir.join("log/containers/web_shop_main-abc.log")).unwrap(), "old");

        var_log.remove(&own, |dir| skiff_tree::remove_dir_all(dir)).unwrap();
        let count = |name: &str| fs::read_dir(dir.join(name)).unwrap().count();
        assert_eq!((count("logs"), count("log/pods"), count("log/containers"), foreign.is_symlink()), (0, 0, 1, true));
    }

    #[test]
    fn a_private_directory_replaces_only_the_kubelets_paths() {
        let var_log = VarLog::Private { dir: "/own".into(), pods: "/logs".into() };

        for (path, expected) in [
            ("/var/log/", Some("/own")),
            ("/var/log/pods", Some("/logs")),
            ("/var/log/containers", Some("/own/containers")),
            ("/var/log/podsx", None),
            ("/var", None),
        ] {
            assert_eq!(var_log.to_host_path(path), expected.map(PathBuf::from), "{path}");
        }
    }
}
