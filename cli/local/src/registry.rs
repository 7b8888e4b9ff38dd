//! On-disk list of the local clusters on this machine, and cleanup of the cgroups, devices and files that dead ones
//! leave.

use crate::folder::{Folder, SOCKET};
use crate::{cgroups, plan};
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use skiff_netlink::route::Rt;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The registry directory.
pub const FOLDER: &str = "/run/skiff/local";

/// The registry record of an instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub instance: String,
    /// The supervisor's PID in the root PID namespace.
    pub pid: i32,
    /// The supervisor's start time in clock ticks since boot, to detect PID reuse.
    pub started: u64,
    pub subnet: String,
    pub dir: PathBuf,
    /// The directory is removed with the instance.
    pub temporary: bool,
    /// The parents of its nodes' cgroups, one per hierarchy.
    #[serde(default)]
    pub groups: Vec<PathBuf>,
}

impl Record {
    /// Whether the instance's directory is `dir`, after resolving symlinks.
    pub fn is_in(&self, dir: &Path) -> bool {
        self.dir == dir
            || self.dir.canonicalize().is_ok_and(|own_dir| dir.canonicalize().is_ok_and(|dir| dir == own_dir))
    }

    pub fn is_alive(&self) -> bool {
        started(self.pid) == Some(self.started)
    }

    /// Thaws the pods of an exiting instance and returns whether it is exiting.
    ///
    /// A killed supervisor remains until the kernel has killed every other process in its PID namespace, which takes a
    /// while with many containers (pid_namespaces(7)). Frozen pods would block that forever.
    pub(crate) fn thaw_if_exiting(&self) -> bool {
        let is_exiting = stat(self.pid).is_some_and(|stat| stat.started == self.started && stat.flags & EXITING != 0);
        if is_exiting {
            cgroups::thaw(&self.groups, &self.instance);
        }
        is_exiting
    }
}

/// Time that [`sweep`] waits for an exiting instance before treating it as alive.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The process is exiting (PF_EXITING in the kernel's sched.h).
const EXITING: u64 = 0x4;

/// The fields read from a live process's stat file.
struct Stat {
    flags: u64,
    started: u64,
}

/// Reads fields 3 (state), 9 (flags), 20 (threads) and 22 (start time) of proc_pid_stat(5). Returns `None` if the
/// process is gone or is a zombie with no live threads. The main thread may exit before the others.
fn stat(pid: i32) -> Option<Stat> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The second field is the program name in parentheses, which may contain any character.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_ascii_whitespace().collect();
    let field = |number: usize| fields.get(number - 3).copied();
    let threads: u64 = field(20)?.parse().ok()?;
    let has_leader_exited = ["Z", "X"].contains(&field(3)?);
    if has_leader_exited && threads <= 1 {
        return None;
    }
    Some(Stat { flags: field(9)?.parse().ok()?, started: field(22)?.parse().ok()? })
}

/// A process's start time in clock ticks since boot, or `None` if it has exited.
pub fn started(pid: i32) -> Option<u64> {
    stat(pid).map(|stat| stat.started)
}

/// Takes the registry lock, so that concurrent starts do not choose the same subnet.
pub fn lock(folder: &Path) -> Result<File> {
    fs::create_dir_all(folder).with_context(|| format!("create {}", folder.display()))?;
    let path = folder.join("lock");
    let file = File::create(&path).with_context(|| format!("open {}", path.display()))?;
    // SAFETY: flock on a descriptor that is open.
    if unsafe { libc::flock(file.as_raw_fd(), libc::LOCK_EX) } != 0 {
        return Err(io::Error::last_os_error()).with_context(|| format!("lock {}", path.display()));
    }
    Ok(file)
}

pub fn save(folder: &Path, record: &Record) -> Result<()> {
    let path = folder.join(format!("{}.json", record.instance));
    fs::write(&path, skiff_json::to_vec(record)?).with_context(|| format!("write {}", path.display()))
}

/// All recorded instances. Corrupt records are skipped.
pub fn all(folder: &Path) -> Vec<Record> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.path().extension().is_some_and(|extension| extension == "json"))
        .filter_map(|entry| skiff_json::from_slice(&fs::read(entry.path()).ok()?).ok())
        .collect()
}

/// Cleans up dead instances and returns their records, after waiting for exiting ones. The caller must hold [`lock`].
pub fn sweep(folder: &Path) -> Result<Vec<Record>> {
    let started_at = Instant::now();
    while all(folder).iter().any(Record::thaw_if_exiting) && started_at.elapsed() < EXIT_TIMEOUT {
        std::thread::sleep(Duration::from_millis(5));
    }
    let dead: Vec<Record> = all(folder).into_iter().filter(|record| !record.is_alive()).collect();
    for record in &dead {
        clean_up(folder, record)?;
    }
    Ok(dead)
}

/// Cleans up after an instance whose processes have exited.
pub fn clean_up(folder: &Path, record: &Record) -> Result<()> {
    cgroups::remove(&record.groups, &record.instance)?;
    remove_device(&record.instance)?;

    let ignore_missing = |result: io::Result<()>| match result {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    };
    let socket = record.dir.join(SOCKET);
    ignore_missing(fs::remove_file(&socket)).with_context(|| format!("remove {}", socket.display()))?;

    if record.temporary {
        match Folder::find(&record.dir)? {
            Some(cluster) => {
                cluster.remove()?;
            }
            // Only tests run an instance that is not a cluster, and they use a scratch directory.
            None if !plan::is_cluster_name(&record.instance) => {
                ignore_missing(skiff_runtime::remove_dir_all(&record.dir))
                    .with_context(|| format!("remove {}", record.dir.display()))?;
            }
            None => {}
        }
    }

    let path = folder.join(format!("{}.json", record.instance));
    ignore_missing(fs::remove_file(&path)).with_context(|| format!("remove {}", path.display()))
}

/// Removes an instance's uplink. The kernel removes it asynchronously once the switch namespace is empty, so an
/// immediate restart would find the name taken.
pub fn remove_device(instance: &str) -> Result<()> {
    let name = plan::uplink_device(instance);
    let mut rt = Rt::open()?;
    if let Some(link) = rt.link(&name)?
        && let Err(error) = rt.delete_link(link.index)
        // The kernel may have removed it first.
        && rt.link(&name)?.is_some()
    {
        return Err(error).with_context(|| format!("remove the device {name}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identifies_process_by_start_time() {
        let own_pid = std::process::id() as i32;
        let start_time = started(own_pid).unwrap();

        let record = |started| Record {
            instance: "x".into(),
            pid: own_pid,
            started,
            subnet: "172.31.0.0/24".into(),
            dir: "/".into(),
            temporary: false,
            groups: Vec::new(),
        };

        assert!(record(start_time).is_alive() && !record(start_time + 1).is_alive());
        assert_eq!(started(i32::MAX), None);
    }
}
