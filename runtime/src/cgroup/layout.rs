//! Chooses the parent cgroup of all pods in the host's cgroup v1 or v2 hierarchies.
//!
//! The tree is not below the caller's service or login session. On version 2 a cgroup that enables controllers for its
//! children cannot hold processes, so systemd could not start the service again; a session may also lack controllers.
//! The tree therefore starts at the root of the mounted hierarchy, which in a container is the container's own cgroup.
//! Version 1 has no such rule: there the tree leaves systemd's units, and stays within any other cgroup that confines
//! the caller.

use super::Cgroup;
use crate::error::{Context, Error, Result};
use nix::unistd::{AccessFlags, access};
use skiff_base::mountinfo::{self, Mount};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// Version 1 controllers that we use.
const V1_CONTROLLERS: [&str; 6] = ["cpu", "cpuacct", "memory", "pids", "freezer", "devices"];
/// Version 2 controllers that pods need.
pub(super) const V2_CONTROLLERS: [&str; 3] = ["cpu", "memory", "pids"];
/// Holds the processes of a version 2 cgroup once that cgroup has children.
pub(super) const LEAF: &str = "skiff.leaf";

/// The mounted hierarchies as seen by one process.
#[derive(Debug, Default)]
pub(super) struct Layout {
    /// The topmost cgroup that the process may change.
    pub root: Cgroup,
    /// The parent of the pods' tree.
    pub base: Cgroup,
}

/// The properties of the v2 mount point that determine the layout.
struct UnifiedRoot {
    controllers: String,
    is_writable: bool,
}

impl Layout {
    pub fn of_self() -> Result<Layout> {
        let (mounts, membership) = read_proc()?;
        Layout::choose(&mounts, &membership, |dir| UnifiedRoot {
            controllers: fs::read_to_string(dir.join("cgroup.controllers")).unwrap_or_default(),
            is_writable: access(dir, AccessFlags::W_OK).is_ok(),
        })
    }

    fn choose(mounts: &[Mount], membership: &str, inspect: impl Fn(&Path) -> UnifiedRoot) -> Result<Layout> {
        let mounts: Vec<CgroupMount> = mounts.iter().filter_map(CgroupMount::of).collect();
        let mut missing = Vec::new();
        if let Some(mount) = mounts.iter().find(|mount| mount.unified) {
            let root = inspect(&mount.point);
            let is_missing = |name: &&str| !root.controllers.split_whitespace().any(|available| available == *name);
            missing = V2_CONTROLLERS.into_iter().filter(is_missing).collect();
            if missing.is_empty() {
                // Some container managers mount the hierarchy read-only, except for the container's own cgroup.
                let dir = if root.is_writable {
                    mount.point.clone()
                } else {
                    mount.point.join(mount.own_cgroup(membership, ""))
                };
                let group = Cgroup { unified: true, dirs: vec![(String::new(), dir)] };
                return Ok(Layout { root: group.clone(), base: group });
            }
        }

        let mut layout = Layout::default();
        for controller in V1_CONTROLLERS {
            let Some(mount) = mounts.iter().find(|mount| mount.options.iter().any(|option| option == controller))
            else {
                continue;
            };
            let base = mount.point.join(strip_systemd_units(mount.own_cgroup(membership, controller)));
            layout.root.dirs.push((controller.into(), mount.point.clone()));
            layout.base.dirs.push((controller.into(), base));
        }
        if layout.base.dirs.is_empty() { Err(no_cgroups_error(&missing)) } else { Ok(layout) }
    }
}

/// The directory of the caller's own cgroup in the version 2 hierarchy, if that is mounted.
pub(super) fn own_unified() -> Result<Option<PathBuf>> {
    let (mounts, membership) = read_proc()?;
    let mount = mounts.iter().filter_map(CgroupMount::of).find(|mount| mount.unified);
    Ok(mount.map(|mount| mount.point.join(mount.own_cgroup(&membership, ""))))
}

fn read_proc() -> Result<(Vec<Mount>, String)> {
    let mounts = mountinfo::read().context(|| "read the mount table".into())?;
    let membership = fs::read("/proc/self/cgroup").context(|| "read /proc/self/cgroup".into())?;
    Ok((mounts, String::from_utf8_lossy(&membership).into_owned()))
}

/// Removes the systemd units at the end of a cgroup path.
fn strip_systemd_units(mut path: PathBuf) -> PathBuf {
    while path.extension().is_some_and(|kind| kind == "service" || kind == "scope" || kind == "slice") {
        path.pop();
    }
    path
}

/// The error for a host without usable cgroups. `missing` lists the controllers that its version 2 hierarchy lacks.
fn no_cgroups_error(missing: &[&str]) -> Error {
    let reason = match missing {
        [] => "no cgroup file system is mounted; mount one at /sys/fs/cgroup".to_owned(),
        _ => {
            let flags: Vec<String> = missing.iter().map(|name| format!("cgroup_enable={name}")).collect();
            format!(
                "missing controller: {}; add `{}` to the kernel command line (/boot/firmware/cmdline.txt on Raspberry Pi OS) \
                 in place of any cgroup_disable, and reboot. In a container, have its manager delegate the controller",
                missing.join(", "),
                flags.join(" ")
            )
        }
    };
    Error::Io { what: "set up cgroups for containers".into(), source: io::Error::other(reason) }
}

struct CgroupMount {
    unified: bool,
    root: PathBuf,
    point: PathBuf,
    options: Vec<String>,
}

impl CgroupMount {
    fn of(mount: &Mount) -> Option<CgroupMount> {
        matches!(mount.file_system.as_str(), "cgroup" | "cgroup2").then(|| CgroupMount {
            unified: mount.file_system == "cgroup2",
            root: mount.root.clone(),
            point: mount.point.clone(),
            options: mount.super_options.split(',').map(str::to_owned).collect(),
        })
    }

    /// The caller's cgroup relative to the mount point, from /proc/self/cgroup. Empty if it is outside the mount.
    fn own_cgroup(&self, proc_cgroup: &str, controller: &str) -> PathBuf {
        let path = proc_cgroup.lines().find_map(|line| {
            let (names, path) = line.split_once(':')?.1.split_once(':')?;
            names.split(',').any(|name| name == controller).then_some(path)
        });
        let relative = path.and_then(|path| Path::new(path).strip_prefix(&self.root).ok());
        let mut relative =
            relative.filter(|relative| !relative.starts_with("..")).map(Path::to_owned).unwrap_or_default();
        if relative.ends_with(LEAF) {
            relative.pop();
        }
        relative
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNIFIED: &str = "26 20 0:23 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw,nsdelegate";

    fn choose(mounts: &str, membership: &str, controllers: &str, is_writable: bool) -> Result<Layout> {
        let mounts = mountinfo::parse(mounts.as_bytes());
        Layout::choose(&mounts, membership, |_| UnifiedRoot { controllers: controllers.into(), is_writable })
    }

    #[test]
    fn version_2_tree_is_outside_the_callers_cgroup() {
        for (membership, is_writable, expected) in [
            ("0::/system.slice/skiff-agent.service", true, "/sys/fs/cgroup"),
            ("0::/user.slice/user-0.slice/session-1.scope", true, "/sys/fs/cgroup"),
            ("0::/openrc.skiff", true, "/sys/fs/cgroup"),
            ("0::/payload/skiff.leaf", false, "/sys/fs/cgroup/payload"),
            ("0::/../other", false, "/sys/fs/cgroup"),
        ] {
            let layout = choose(UNIFIED, membership, "cpuset cpu io memory pids", is_writable).unwrap();
            assert_eq!(layout.base.dirs, [(String::new(), PathBuf::from(expected))], "{membership}");
        }
    }

    #[test]
    fn version_1_tree_leaves_systemd_units_only() {
        for (mount_root, membership, expected) in [
            ("/", "/", ""),
            ("/", "/system.slice/skiff-agent.service", ""),
            ("/", "/lxc/a/system.slice/skiff-agent.service", "lxc/a"),
            ("/", "/system.slice/ci.service/machine-1", "system.slice/ci.service/machine-1"),
            ("/docker/x", "/docker/x/y", "y"),
            ("/docker/x", "/elsewhere", ""),
        ] {
            let mounts = format!(
                "30 24 0:27 {mount_root} /cg/cpu,cpuacct rw - cgroup cgroup rw,cpu,cpuacct\n\
                 32 24 0:29 / /cg/unified rw - cgroup2 cgroup2 rw"
            );
            let layout = choose(&mounts, &format!("1:cpu,cpuacct:{membership}\n0::/"), "", true).unwrap();
            let expected =
                ["cpu", "cpuacct"].map(|name| (name.to_owned(), Path::new("/cg/cpu,cpuacct").join(expected)));
            assert_eq!(layout.base, Cgroup { unified: false, dirs: expected.into() }, "{membership}");
        }
    }

    #[test]
    fn error_names_the_missing_controller() {
        let error =
            |mounts: &str, controllers: &str| choose(mounts, "0::/", controllers, true).unwrap_err().to_string();
        assert!(error(UNIFIED, "cpuset cpu io pids").contains("`cgroup_enable=memory`"));
        assert!(error(UNIFIED, "cpuset pids").contains("`cgroup_enable=cpu cgroup_enable=memory`"));
        assert!(error("", "").contains("mount one at /sys/fs/cgroup"));
    }
}
