//! Finds work on this machine that a reboot must not interrupt: a package manager, or a shutdown inhibitor.
//!
//! It takes no lock, because a package manager that started at that moment would fail. Whatever cannot be read counts
//! as absent, as most of these files are on any one distribution.

use nix::sys::stat::{major, minor};
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

#[derive(Clone, Copy)]
enum Lock {
    /// By `fcntl` or `flock`.
    Kernel,
    /// The file holds a process ID.
    Pid,
    /// The file exists, as it also does after a crash.
    Presence,
}

const LOCKS: [(&str, &str, Lock); 14] = [
    ("apt", "var/lib/dpkg/lock-frontend", Lock::Kernel),
    ("apt", "var/cache/apt/archives/lock", Lock::Kernel),
    ("apt", "var/lib/apt/lists/lock", Lock::Kernel),
    ("dpkg", "var/lib/dpkg/lock", Lock::Kernel),
    ("unattended-upgrades", "run/unattended-upgrades.lock", Lock::Kernel),
    ("dnf", "var/lib/dnf/rpmdb_lock.pid", Lock::Pid),
    ("dnf", "var/cache/dnf/download_lock.pid", Lock::Pid),
    ("dnf", "run/dnf/rpmtransaction.lock", Lock::Kernel),
    ("yum", "run/yum.pid", Lock::Pid),
    ("zypper", "run/zypp.pid", Lock::Pid),
    ("rpm", "var/lib/rpm/.rpm.lock", Lock::Kernel),
    ("rpm", "usr/lib/sysimage/rpm/.rpm.lock", Lock::Kernel),
    ("pacman", "var/lib/pacman/db.lck", Lock::Presence),
    ("apk", "lib/apk/db/lock", Lock::Kernel),
];
/// logind has a file for each inhibitor. Reading those needs no D-Bus.
const INHIBITORS: &str = "run/systemd/inhibit";
const NAME_CHARS_MAX: usize = 80;

/// A clause such as "apt is running".
pub(super) fn find(root: &Path, booted_at: SystemTime) -> Option<String> {
    let held = LOCKS.iter().find(|(_, path, lock)| is_held(&root.join(path), *lock, booted_at));
    if let Some((program, ..)) = held {
        return Some(format!("{program} is running"));
    }

    // The others are FIFOs.
    let files = entries(&root.join(INHIBITORS)).filter(|path| path.is_file());
    files.filter_map(|path| fs::read_to_string(path).ok()).find_map(|text| inhibitor(&text))
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn is_held(path: &Path, lock: Lock, booted_at: SystemTime) -> bool {
    let Ok(file) = fs::metadata(path) else { return false };
    match lock {
        Lock::Kernel => fs::read_to_string("/proc/locks").unwrap_or_default().lines().any(|line| locks(line, &file)),
        _ if file.modified().is_ok_and(|modified| modified < booted_at) => false,
        Lock::Pid => {
            let pid = fs::read_to_string(path).unwrap_or_default().trim().parse::<u32>();
            pid.is_ok_and(|pid| Path::new(&format!("/proc/{pid}")).exists())
        }
        Lock::Presence => true,
    }
}

/// Whether a line of `/proc/locks` is a write lock on the file.
fn locks(line: &str, file: &Metadata) -> bool {
    let fields: Vec<_> = line.split_whitespace().collect();
    let [_, _, _, "WRITE", pid, id, ..] = fields[..] else { return false };
    let Some(device) = id.strip_suffix(&format!(":{}", file.ino())) else { return false };

    // On btrfs and overlayfs, `stat` reports another device.
    let is_same =
        |path: PathBuf| path.metadata().is_ok_and(|open| (open.dev(), open.ino()) == (file.dev(), file.ino()));
    device == format!("{:02x}:{:02x}", major(file.dev()), minor(file.dev()))
        || entries(Path::new(&format!("/proc/{pid}/fd"))).any(is_same)
}

fn inhibitor(text: &str) -> Option<String> {
    let field = |prefix: &str| text.lines().find_map(|line| line.strip_prefix(prefix));
    let blocks = field("MODE=")?.starts_with("block") && field("WHAT=")?.split(':').any(|what| what == "shutdown");
    let who = field("WHO=").unwrap_or("a program").trim_matches('"').chars().filter(|c| !c.is_control());

    blocks.then(|| format!("{} holds a shutdown inhibitor", String::from_iter(who.take(NAME_CHARS_MAX))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, UNIX_EPOCH};

    #[test]
    fn only_a_held_lock_or_a_blocking_inhibitor_counts() {
        let own_pid = std::process::id().to_string();
        let inhibitor = "run/systemd/inhibit/1";
        let tomorrow = SystemTime::now() + Duration::from_hours(24);

        for (path, text, is_locked, booted_at, expected) in [
            ("var/lib/dpkg/lock-frontend", "", true, tomorrow, Some("apt is running")),
            ("var/lib/dpkg/lock-frontend", "", false, UNIX_EPOCH, None),
            ("run/zypp.pid", own_pid.as_str(), false, UNIX_EPOCH, Some("zypper is running")),
            ("run/zypp.pid", "", false, UNIX_EPOCH, None),
            ("var/lib/dnf/rpmdb_lock.pid", "99999999", false, UNIX_EPOCH, None),
            ("var/lib/pacman/db.lck", "", false, UNIX_EPOCH, Some("pacman is running")),
            ("var/lib/pacman/db.lck", "", false, tomorrow, None),
            (
                inhibitor,
                "WHAT=sleep:shutdown\nMODE=block\nWHO=dd",
                false,
                UNIX_EPOCH,
                Some("dd holds a shutdown inhibitor"),
            ),
            (inhibitor, "WHAT=shutdown\nMODE=delay", false, UNIX_EPOCH, None),
            (inhibitor, "WHAT=sleep\nMODE=block", false, UNIX_EPOCH, None),
        ] {
            let root = skiff_test_support::temp_dir("busy");
            let full_path = root.path().join(path);
            fs::create_dir_all(full_path.parent().unwrap()).unwrap();
            fs::write(&full_path, text).unwrap();
            let file = fs::File::open(full_path).unwrap();
            if is_locked {
                file.lock().unwrap();
            }

            assert_eq!(find(root.path(), booted_at).as_deref(), expected, "{path} {text}");
        }
    }
}
