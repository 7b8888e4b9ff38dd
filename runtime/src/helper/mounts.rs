//! Container root file system setup in its mount namespace: overlay, kernel file systems, devices and volumes.
//!
//! All mounts disappear with the namespace, so none can leak on the host. An image may contain any symbolic link, so
//! paths are resolved within the root, and only once: a mount gets all its attributes first and is then attached to a
//! descriptor, so a concurrent rename cannot redirect it. The few nodes in `/dev` are bind-mounted from the host one by
//! one. Other device files are `nodev`, except among the container's own files when a device filter is active.

use super::record::{SHM_DIR, state_dir};
use super::sandbox::Sandbox;
use super::user_namespace::{UserNamespace, as_root_of};
use super::{base_layer, identity, sub_path};
use crate::cgroup::Cgroup;
use crate::copy_tree::{self, SpecialFiles};
use crate::overlay::{Overlay, create_upper_dirs};
use crate::spec::{Mount, PodSpec};
use crate::sys::{self, EntryKind};
use crate::wire::{IMAGE_VOLUMES_DIR, ROOT_DIR, StartRequest};
use nix::fcntl::{AtFlags, OFlag};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns};
use nix::sys::stat::{Mode, fchmod, fstat, fstatat};
use std::fs;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

const DEVICES: [&str; 6] = ["null", "zero", "full", "random", "urandom", "tty"];
const LINKS: [(&str, &str); 5] = [
    ("/proc/self/fd", "/dev/fd"),
    ("/proc/self/fd/0", "/dev/stdin"),
    ("/proc/self/fd/1", "/dev/stdout"),
    ("/proc/self/fd/2", "/dev/stderr"),
    ("pts/ptmx", "/dev/ptmx"),
];
/// Kernel interfaces that expose too much of the host; the list is Docker's.
const MASKED: [&str; 12] = [
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/sys/firmware",
    "/sys/devices/virtual/powercap",
];
const READ_ONLY: [&str; 5] = ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

/// Mounts everything below a new root. The caller must be alone in a new mount namespace.
///
/// `is_filtered`: a device filter restricts it to the default devices.
pub fn mount_root(
    request: &StartRequest,
    pod: &PodSpec,
    pod_dir: &Path,
    sandbox: &Sandbox,
    is_filtered: bool,
) -> Result<Root, String> {
    // As peers of the helper's mounts, these would propagate the unmount of the old root to the pod's mounts.
    for dir in &pod.shared {
        open(dir)
            .and_then(|mount| sys::mount_setattr(&mount, 0, libc::MS_SLAVE, true))
            .map_err(|error| format!("detach {}: {error}", dir.display()))?;
    }

    let security = &request.spec.security;
    // The filter does not apply to processes that enter through `/proc`, so without CAP_MKNOD the image's device files
    // stay `nodev`.
    let can_mknod = identity::capabilities(security)?.contains(&caps::Capability::CAP_MKNOD);
    let nodev = if (is_filtered && can_mknod) || security.privileged { MsFlags::empty() } else { MsFlags::MS_NODEV };

    let dir = Path::new(&request.dir);
    let root_path = dir.join(ROOT_DIR);
    let users = sandbox.users.as_ref();
    if let Some(users) = users {
        idmap_layers(request, users).map_err(|error| format!("mount the image: {error}"))?;
    }
    // That layer is not ID-mapped, and would not be part of a built image. It only saves time, so errors are ignored.
    let can_use_base = users.is_none() && request.spec.layers.is_empty() && request.layers.len() < 128;
    let base =
        can_use_base.then(|| base_layer::open(&state_dir(pod_dir).join("mount-points"), &request.spec.mounts).ok());
    mount_image(request, base.flatten(), &root_path, nodev)?;

    let root = Root::open(&root_path)?;
    root.check_kernel_mount_points()?;
    as_root_of(users, || mount_image_volumes(&root, request, nodev))?;
    as_root_of(users, || mount_kernel_filesystems(&root, request, pod, pod_dir, nodev, users))?;

    // A privileged container already has all of the host's devices in `/dev`.
    let has_host_device =
        |target: &str| security.privileged && target.starts_with("/dev/") && matches!(root.find(target), Ok(Some(_)));
    for device in request.spec.devices.iter().filter(|device| !has_host_device(&device.target)) {
        as_root_of(users, || root.bind(&device.source, &device.target, EntryKind::File, 0))?;
    }

    // Done before mounting volumes, in which another container may be renaming files concurrently.
    if !security.privileged && !security.unmasked_proc {
        protect(&root)?;
    }

    for (number, volume) in request.spec.mounts.iter().enumerate() {
        let peers = if pod.shared.contains(&volume.source) { &sandbox.pod_mounts } else { &sandbox.host_mounts };
        let is_host_dev = is_filtered && volume.source.starts_with("/dev");
        let devices = volume.devices || (volume.default_devices && (nodev.is_empty() || is_host_dev));
        root.volume(&Mount { devices, ..mount_volume_layers(request, number, volume)? }, peers, users)?;
    }
    Ok(root)
}

/// Moves each `VOLUME` of the image to a directory of the host, which can hold another overlay and stays writable in a
/// read-only root. The caller's volumes are mounted later, so they are never hidden.
fn mount_image_volumes(root: &Root, request: &StartRequest, nodev: MsFlags) -> Result<(), String> {
    let attributes = if nodev.is_empty() { 0 } else { libc::MOUNT_ATTR_NODEV };
    let clean = |path: &str| sys::clean(Path::new(path));

    for (number, path) in request.image_volumes.iter().enumerate() {
        if request.spec.mounts.iter().any(|mount| clean(path).starts_with(clean(&mount.target))) {
            continue;
        }

        let target = root.target(path, EntryKind::Dir)?;
        let dir = Path::new(&request.dir).join(IMAGE_VOLUMES_DIR).join(number.to_string());
        root.image_volume(&target, (!request.spec.volumes_in_layer).then_some(&dir), attributes)
            .map_err(|error| format!("mount the image's volume {path}: {error}"))?;
    }
    Ok(())
}

/// An overlay cannot be ID-mapped, so an ID-mapped copy of the layers is mounted over them. The upper layer uses host
/// ids and is deleted with the container.
fn idmap_layers(request: &StartRequest, users: &UserNamespace) -> io::Result<()> {
    let layers = open(Path::new(&request.layers_dir))?;
    let tree = sys::clone_tree(&layers)?;
    users.idmap(&tree)?;
    sys::attach_tree(&tree, &layers)?;
    let container_dir = Path::new(&request.dir);
    create_upper_dirs(container_dir)?;
    users.chown_to_root(&container_dir.join("upper"))
}

fn mount_image(request: &StartRequest, base: Option<fs::File>, root: &Path, flags: MsFlags) -> Result<(), String> {
    let container_dir = Path::new(&request.dir);
    let is_plain = !request.spec.layers.is_empty();
    let layers: Vec<String> = request.layers.iter().cloned().chain(base.as_ref().map(sys::fd_path)).collect();
    mount_layers(request, &layers, container_dir, is_plain, root, flags).map_err(|error| {
        let hint = "the data directory must be on a file system that supports an overlayfs upper layer (ext4, xfs, btrfs, tmpfs)";
        format!("mount the image's {} layers: {error} ({hint})", request.layers.len())
    })
}

/// Mounts an overlay of the layers at `root`, with its upper directory below `container_dir`.
fn mount_layers(
    request: &StartRequest,
    layers: &[String],
    container_dir: &Path,
    is_plain: bool,
    root: &Path,
    flags: MsFlags,
) -> io::Result<()> {
    create_upper_dirs(container_dir)?;
    Overlay { layers_dir: Path::new(&request.layers_dir), layers, own: Some(container_dir), plain: is_plain }
        .mount(root, flags)
}

/// For a volume of layers, mounts them and returns a volume of that directory.
fn mount_volume_layers(request: &StartRequest, number: usize, volume: &Mount) -> Result<Mount, String> {
    if volume.layers.is_empty() {
        return Ok(volume.clone());
    }
    let volume_dir = Path::new(&request.dir).join("volumes").join(number.to_string());
    let source = volume_dir.join("work");
    mount_layers(request, &volume.layers, &volume_dir, false, &source, MsFlags::MS_NODEV)
        .map_err(|error| format!("mount the {} layers for {}: {error}", volume.layers.len(), volume.target))?;
    Ok(Mount { source, ..volume.clone() })
}

fn mount_kernel_filesystems(
    root: &Root,
    request: &StartRequest,
    pod: &PodSpec,
    pod_dir: &Path,
    nodev: MsFlags,
    users: Option<&UserNamespace>,
) -> Result<(), String> {
    let privileged = request.spec.security.privileged;
    let restricted = MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC | MsFlags::MS_NODEV;
    root.filesystem("proc", "/proc", restricted, "")?;
    root.filesystem("tmpfs", "/dev", MsFlags::MS_NOSUID | nodev, "mode=755,size=65536k")?;

    for name in DEVICES {
        let path = format!("/dev/{name}");
        root.bind(Path::new(&path), &path, EntryKind::File, 0)?;
    }
    for (target, link) in LINKS {
        root.link(target, link)?;
    }
    if privileged {
        let dev = root.target("/dev", EntryKind::Dir)?;
        super::host_devices::copy(Path::new("/dev"), Path::new(&sys::fd_path(&dev)))
            .map_err(|error| format!("copy the host's devices: {error}"))?;
    }

    let pts = MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC;
    let tty_group = users.map_or(0, |users| users.root) + 5;
    root.filesystem("devpts", "/dev/pts", pts, &format!("newinstance,ptmxmode=0666,mode=0620,gid={tty_group}"))?;

    let shm_attributes = libc::MOUNT_ATTR_NOSUID | libc::MOUNT_ATTR_NODEV;
    if pod.host_ipc {
        root.bind(Path::new("/dev/shm"), "/dev/shm", EntryKind::Dir, shm_attributes)?;
    } else {
        root.bind(&state_dir(pod_dir).join(SHM_DIR), "/dev/shm", EntryKind::Dir, shm_attributes)?;
    }
    root.filesystem("mqueue", "/dev/mqueue", restricted, "")?;

    let sys_flags = if privileged { restricted } else { restricted | MsFlags::MS_RDONLY };
    root.filesystem("sysfs", "/sys", sys_flags, "")?;
    mount_cgroups(root, &request.cgroup, privileged)
}

/// Mounts the container's cgroups, so that programs can read their limits.
fn mount_cgroups(root: &Root, cgroup: &Cgroup, is_writable: bool) -> Result<(), String> {
    let bind = |dir: &Path, target: &str| -> Result<(), String> {
        let flags = if is_writable { 0 } else { libc::MOUNT_ATTR_RDONLY };
        root.bind(dir, target, EntryKind::Dir, flags | libc::MOUNT_ATTR_NODEV)
    };

    if cgroup.unified {
        return cgroup.dirs.iter().try_for_each(|(_, dir)| bind(dir, "/sys/fs/cgroup"));
    }

    let restricted = MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC | MsFlags::MS_NODEV;
    root.filesystem("tmpfs", "/sys/fs/cgroup", restricted, "mode=755")?;
    cgroup.dirs.iter().try_for_each(|(controller, dir)| bind(dir, &format!("/sys/fs/cgroup/{controller}")))?;
    if is_writable {
        return Ok(());
    }

    // This tmpfs must not be writable: it has no size limit, and would bypass a read-only root file system.
    let cgroup_root = root.target("/sys/fs/cgroup", EntryKind::Dir)?;
    sys::mount_setattr(&cgroup_root, libc::MOUNT_ATTR_RDONLY, 0, false)
        .map_err(|error| format!("make /sys/fs/cgroup read-only: {error}"))
}

/// Applies masks and read-only paths by descriptor. Only a path that this kernel does not have is skipped.
fn protect(root: &Root) -> Result<(), String> {
    let proc = root.find("/proc")?;
    if !proc.is_some_and(|proc| sys::is_proc(&proc).unwrap_or(false)) {
        return Err("protect /proc: it is not the proc file system".into());
    }

    for path in MASKED {
        let Some(target) = root.find(path)? else { continue };
        mask(&target, Path::new("/dev/null")).map_err(|error| format!("mask {path}: {error}"))?;
    }

    for path in READ_ONLY {
        let Some(fd) = root.find(path)? else { continue };
        let protect = || {
            let tree = sys::clone_tree(&fd)?;
            sys::mount_setattr(&tree, libc::MOUNT_ATTR_RDONLY, 0, true)?;
            sys::attach_tree(&tree, &fd)
        };
        protect().map_err(|error| format!("protect {path}: {error}"))?;
    }
    Ok(())
}

/// Covers a directory with an empty read-only file system, and a file with the null device at `null`.
fn mask(target: &OwnedFd, null: &Path) -> io::Result<()> {
    if is_dir(target) == Some(true) {
        let flags = MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC | MsFlags::MS_NODEV;
        let target = sys::fd_path(target);
        return Ok(mount(Some("tmpfs"), target.as_str(), Some("tmpfs"), flags, Some("size=0,nr_inodes=1"))?);
    }
    let null = open(null)?;
    if !sys::is_char_device(&null, 1, 3)? {
        return Err(io::Error::other("the host's /dev/null is not the null device; recreate it"));
    }
    sys::attach_tree(&sys::clone_tree(&null)?, target)
}

/// The new root, before `pivot_root`.
pub struct Root {
    fd: OwnedFd,
}

impl Root {
    fn open(path: &Path) -> Result<Root, String> {
        let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
        let fd = nix::fcntl::open(path, flags, nix::sys::stat::Mode::empty());
        fd.map(|fd| Root { fd }).map_err(|error| format!("open {}: {error}", path.display()))
    }

    /// Pivots into the root, and drops the host's mounts.
    pub fn enter(self, read_only: bool) -> Result<(), String> {
        nix::unistd::fchdir(&self.fd).map_err(|error| format!("enter the root file system: {error}"))?;
        nix::unistd::pivot_root(".", ".").map_err(|error| format!("pivot into the root file system: {error}"))?;
        umount2(".", MntFlags::MNT_DETACH).map_err(|error| format!("unmount the host's file systems: {error}"))?;
        std::env::set_current_dir("/").map_err(|error| format!("change to /: {error}"))?;

        if read_only {
            let root = fs::File::open("/").map_err(|error| format!("open /: {error}"))?;
            sys::mount_setattr(&root, libc::MOUNT_ATTR_RDONLY, 0, false)
                .map_err(|error| format!("make the root file system read-only: {error}"))?;
        }
        Ok(())
    }

    fn target(&self, path: &str, kind: EntryKind) -> Result<OwnedFd, String> {
        sys::create_in_root(self.fd.as_raw_fd(), Path::new(path), kind)
            .map_err(|error| format!("create the mount point {path}: {error}"))
    }

    /// None if the path does not exist.
    fn find(&self, path: &str) -> Result<Option<OwnedFd>, String> {
        match sys::open_in_root(self.fd.as_raw_fd(), Path::new(path), OFlag::O_PATH) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            result => result.map(Some).map_err(|error| format!("open {path}: {error}")),
        }
    }

    fn filesystem(&self, kind: &str, path: &str, flags: MsFlags, options: &str) -> Result<(), String> {
        let target = self.target(path, EntryKind::Dir)?;
        mount(Some(kind), sys::fd_path(&target).as_str(), Some(kind), flags, Some(options))
            .map_err(|error| format!("mount {kind} on {path}: {error}"))
    }

    /// Bind-mounts `source`, setting its attributes before it becomes reachable.
    fn bind(&self, source: &Path, path: &str, kind: EntryKind, attributes: u64) -> Result<(), String> {
        let fail = |error: io::Error| format!("mount {} on {path}: {error}", source.display());
        let source = open(source).map_err(fail)?;
        let tree = sys::clone_tree(&source).map_err(fail)?;
        if attributes != 0 {
            sys::mount_setattr(&tree, attributes, 0, false).map_err(fail)?;
        }
        self.attach(&tree, &self.target(path, kind)?).map_err(fail)
    }

    /// Attaches a tree, unless that would replace the root or a part of `/proc`.
    fn attach(&self, tree: &OwnedFd, target: &OwnedFd) -> io::Result<()> {
        if self.is_in_own_proc(target)? {
            return Err(io::Error::other("the mount point is in /proc; choose another path"));
        }
        if self.is_root(target)? {
            return Err(io::Error::other("the mount point is the container's root; choose a path below it"));
        }
        sys::attach_tree(tree, target)
    }

    /// A volume of the host's `/` brings the host's proc file system, which is another instance and masks nothing.
    fn is_in_own_proc(&self, target: &OwnedFd) -> io::Result<bool> {
        if !sys::is_proc(target)? {
            return Ok(false);
        }

        let own = fstatat(&self.fd, "proc", AtFlags::AT_SYMLINK_NOFOLLOW)?;
        Ok(own.st_dev == fstat(target)?.st_dev)
    }

    fn is_root(&self, target: &OwnedFd) -> io::Result<bool> {
        let root = fstat(&self.fd)?;
        let target = fstat(target)?;
        Ok((root.st_dev, root.st_ino) == (target.st_dev, target.st_ino))
    }

    /// Through a link, an image could move a kernel file system away from the paths that get masked.
    fn check_kernel_mount_points(&self) -> Result<(), String> {
        for name in ["proc", "sys", "dev"] {
            match fstatat(&self.fd, name, AtFlags::AT_SYMLINK_NOFOLLOW) {
                Ok(stat) if stat.st_mode & libc::S_IFMT != libc::S_IFDIR => {
                    return Err(format!("/{name} in the image is not a directory; rebuild the image without it"));
                }
                Ok(_) | Err(nix::Error::ENOENT) => {}
                Err(error) => return Err(format!("inspect /{name} in the image: {error}")),
            }
        }
        Ok(())
    }

    /// Covers `target` with a copy of it in `dir`. Without `dir`, for a file, and within another volume, it is bound
    /// onto itself.
    fn image_volume(&self, target: &OwnedFd, dir: Option<&Path>, attributes: u64) -> io::Result<()> {
        if self.is_root(target)? {
            return Ok(());
        }

        let is_overlay_dir = is_dir(target) == Some(true) && fstat(target)?.st_dev == fstat(&self.fd)?.st_dev;
        let Some(dir) = dir.filter(|_| is_overlay_dir) else {
            return sys::attach_tree(&sys::clone_mount(target)?, target);
        };

        // The caller may have put the previous container's there.
        if !dir.exists() {
            fs::create_dir_all(dir)?;
            copy_tree::copy(Path::new(&sys::fd_path(target)), &fs::File::open(dir)?, SpecialFiles::Copy)?;
        }

        let tree = sys::clone_mount(&open(dir)?)?;
        sys::mount_setattr(&tree, attributes, libc::MS_PRIVATE, false)?;
        sys::attach_tree(&tree, target)
    }

    fn link(&self, target: &str, path: &str) -> Result<(), String> {
        let path = Path::new(path);
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Ok(()) };
        let parent = self.target(&parent.to_string_lossy(), EntryKind::Dir)?;
        nix::unistd::symlinkat(target, &parent, name).map_err(|error| format!("link {}: {error}", path.display()))
    }

    fn volume(&self, volume: &Mount, peers: &OwnedFd, users: Option<&UserNamespace>) -> Result<(), String> {
        let fail = |error: io::Error| format!("the volume {} for {}: {error}", volume.source.display(), volume.target);
        let (tree, kind) = volume_tree(volume, peers).map_err(fail)?;
        if let Some(users) = users.filter(|_| volume.layers.is_empty()) {
            users.idmap(&tree).map_err(fail)?;
        }
        let target = as_root_of(users, || self.target(&volume.target, kind))?;
        self.attach(&tree, &target).map_err(fail)
    }
}

fn open(path: &Path) -> io::Result<OwnedFd> {
    Ok(nix::fcntl::open(path, OFlag::O_PATH | OFlag::O_CLOEXEC, nix::sys::stat::Mode::empty())?)
}

/// Clones a volume as a detached tree with all its attributes, and returns it with the type of its mount point.
/// `peers`: the mount namespace to which it may propagate mounts.
fn volume_tree(volume: &Mount, peers: &OwnedFd) -> io::Result<(OwnedFd, EntryKind)> {
    let (tree, kind) =
        if volume.bidirectional { in_namespace(peers, || clone_shared_volume(volume))? } else { clone_volume(volume)? };
    let attributes = [
        (!volume.devices, libc::MOUNT_ATTR_NODEV),
        (volume.no_exec, libc::MOUNT_ATTR_NOEXEC),
        (volume.no_suid, libc::MOUNT_ATTR_NOSUID),
        (volume.no_atime, libc::MOUNT_ATTR_NOATIME),
        (volume.no_dir_atime, libc::MOUNT_ATTR_NODIRATIME),
        (volume.read_only && volume.recursive_read_only, libc::MOUNT_ATTR_RDONLY),
    ];
    let attributes = attributes.iter().filter(|(is_set, _)| *is_set).fold(0, |bits, (_, flag)| bits | flag);
    let propagation = if volume.host_to_container || volume.bidirectional { 0 } else { libc::MS_PRIVATE };
    sys::mount_setattr(&tree, attributes, propagation, true)?;

    if volume.read_only {
        sys::mount_setattr(&tree, libc::MOUNT_ATTR_RDONLY, 0, false)?;
    }
    Ok((tree, kind))
}

fn clone_volume(volume: &Mount) -> io::Result<(OwnedFd, EntryKind)> {
    let mut source = open(&volume.source)?;
    if !volume.sub_path.is_empty() {
        // The links of an image are relative to its own root.
        let mut path = PathBuf::from(&volume.sub_path);
        if volume.layers.is_empty() {
            path = sub_path::resolve(&volume.source, &source, &path)?;
        }

        // As with a kubelet, new directories get the mode of the volume's root, so the same users can write to them.
        let mode = Mode::from_bits_truncate(fstat(&source)?.st_mode);
        let inherit = |dir: &OwnedFd| Ok(fchmod(dir, mode)?);
        source = sys::create_dirs_in_root(source.as_raw_fd(), &path, &inherit)?;
    }
    let kind = if is_dir(&source).unwrap_or(true) { EntryKind::Dir } else { EntryKind::File };
    Ok((sys::clone_tree(&source)?, kind))
}

/// Like [`clone_volume`], but requires a shared mount.
fn clone_shared_volume(volume: &Mount) -> io::Result<(OwnedFd, EntryKind)> {
    if !sys::is_shared(&open(&volume.source)?)? {
        let reason = "its mount on the host is not shared, so mounts in the container cannot propagate to it (run mount --make-shared on it, or use HostToContainer)";
        return Err(io::Error::new(io::ErrorKind::InvalidInput, reason));
    }
    clone_volume(volume)
}

/// Runs `work` in another mount namespace. Descriptors that it opens remain valid afterwards.
fn in_namespace<T>(namespace: &OwnedFd, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let current_namespace = fs::File::open("/proc/self/ns/mnt")?;
    let cwd = open(Path::new("."))?;
    setns(namespace.as_fd(), CloneFlags::CLONE_NEWNS)?;
    let result = work();
    setns(current_namespace.as_fd(), CloneFlags::CLONE_NEWNS)?;
    nix::unistd::fchdir(&cwd)?;
    result
}

fn is_dir(fd: &OwnedFd) -> Option<bool> {
    let stat = nix::sys::stat::fstat(fd).ok()?;
    Some(stat.st_mode & libc::S_IFMT == libc::S_IFDIR)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    const NONE: Option<&str> = None;

    /// Another container renames a directory between resolving a mount point and mounting on it.
    #[test]
    #[ignore = "needs root"]
    fn mount_point_is_resolved_once() {
        skiff_test_support::require_root();

        let temp = skiff_test_support::temp_dir("mounts");
        let dir = temp.path().join("dir");
        for name in ["root/a/m", "root/decoy/m", "source"] {
            fs::create_dir_all(dir.join(name)).unwrap();
        }
        let work = {
            let dir = dir.clone();
            move || {
                // Only this thread gets the mount namespace, which is freed with it.
                nix::sched::unshare(CloneFlags::CLONE_NEWNS).unwrap();
                mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE).unwrap();
                let volume = Mount { source: dir.join("source"), read_only: true, ..Mount::default() };
                let namespace = fs::File::open("/proc/thread-self/ns/mnt").unwrap().into();
                let (tree, entry_kind) = volume_tree(&volume, &namespace).unwrap();
                let root = Root::open(&dir.join("root")).unwrap();
                let target = root.target("/a/m", entry_kind).unwrap();
                fs::rename(dir.join("root/a"), dir.join("root/b")).unwrap();
                symlink("decoy", dir.join("root/a")).unwrap();
                sys::attach_tree(&tree, &target).unwrap();
                let mounts = fs::read_to_string("/proc/thread-self/mountinfo").unwrap();
                let test_mounts: Vec<&str> = mounts.lines().filter(|line| line.contains("skiff-mounts-")).collect();
                assert_eq!(test_mounts.len(), 1, "{test_mounts:?}");
                let fields: Vec<&str> = test_mounts[0].split(' ').collect();
                assert_eq!(fields[4], dir.join("root/b/m").to_string_lossy());
                assert!(fields[5].split(',').any(|option| option == "ro"), "{}", fields[5]);
                assert!(fields[5].split(',').any(|option| option == "nodev"), "{}", fields[5]);
            }
        };
        let result = std::thread::spawn(work).join();
        assert!(result.is_ok());
    }

    #[test]
    fn a_mask_must_be_the_null_device() {
        let target = open(Path::new("/proc/version")).unwrap();
        let error = mask(&target, Path::new("/dev/zero")).unwrap_err();
        assert!(error.to_string().contains("not the null device"), "{error}");
    }
}
