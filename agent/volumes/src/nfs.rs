//! NFS mounts through the kernel client, without `mount.nfs`: resolves the server name and negotiates the version.
//!
//! Source of the options: nfs(5), mount(8).

use crate::error::VolumeError;
use crate::paths::{create_dir, is_mounted};
use k8s_openapi::api::core::v1::NFSVolumeSource;
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, umount2};
use std::net::{IpAddr, ToSocketAddrs as _};
use std::path::Path;

/// Options that map to mount flags, and those that only the `mount` program uses.
const FLAGS: [(&str, MsFlags); 11] = [
    ("ro", MsFlags::MS_RDONLY),
    ("nosuid", MsFlags::MS_NOSUID),
    ("nodev", MsFlags::MS_NODEV),
    ("noexec", MsFlags::MS_NOEXEC),
    ("noatime", MsFlags::MS_NOATIME),
    ("nodiratime", MsFlags::MS_NODIRATIME),
    ("relatime", MsFlags::MS_RELATIME),
    ("rw", MsFlags::empty()),
    ("defaults", MsFlags::empty()),
    ("nofail", MsFlags::empty()),
    ("_netdev", MsFlags::empty()),
];

/// The mount flags, and the option string for each attempt. Version 3 is used only on request, because its locking
/// needs a daemon on the node.
fn attempts(options: &[String], address: IpAddr) -> (MsFlags, Vec<String>) {
    let mut flags = MsFlags::empty();
    let mut data = format!("addr={address}");
    let mut versions = vec!["4.2", "4.1", "4.0"];
    for option in options.iter().flat_map(|list| list.split(',')) {
        match (FLAGS.iter().find(|(name, _)| *name == option), option.split_once('=')) {
            (Some((_, flag)), _) => flags |= *flag,
            (_, Some(("vers" | "nfsvers", "4"))) => {}
            (_, Some(("vers" | "nfsvers", version))) => versions = vec![version],
            _ => data = format!("{data},{option}"),
        }
    }

    (flags, versions.into_iter().map(|version| format!("vers={version},{data}")).collect())
}

/// Blocks until the server responds or the kernel times out.
pub fn mount(source: &NFSVolumeSource, options: &[String], target: &Path) -> Result<(), VolumeError> {
    if is_mounted(target)? {
        return Ok(());
    }
    create_dir(target)?;

    let server = source.server.trim_matches(['[', ']']);
    let address =
        (server, 0).to_socket_addrs().ok().and_then(|addresses| addresses.min_by_key(|address| address.is_ipv6()));
    let address = address.ok_or_else(|| VolumeError::ResolveNfsServer(server.into()))?.ip();
    let host = if server.contains(':') { format!("[{server}]") } else { server.to_owned() };
    let export = format!("{host}:{}", source.path);

    let (flags, attempts) = attempts(options, address);
    for data in attempts {
        return match nix::mount::mount(Some(export.as_str()), target, Some("nfs"), flags, Some(data.as_str())) {
            Ok(()) => Ok(()),
            Err(Errno::EPROTONOSUPPORT) => continue,
            Err(Errno::ENODEV) => Err(VolumeError::NoNfsClient),
            Err(cause) => Err(VolumeError::MountNfs { export, options: data, cause }),
        };
    }
    Err(VolumeError::UnsupportedNfsVersion { export })
}

pub fn unmount(target: &Path) -> Result<(), VolumeError> {
    if !is_mounted(target)? {
        return Ok(());
    }
    let unmounted = umount2(target, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW);
    unmounted.map_err(|cause| VolumeError::UnmountNfs { target: target.into(), cause })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn builds_mount_flags_and_options() {
        let check = |options: &str, flags: MsFlags, expected: &str| {
            let options: Vec<_> = options.split_whitespace().map(String::from).collect();
            let found = attempts(&options, "::1".parse().unwrap());
            assert_eq!((found.0, found.1.join(" ").as_str()), (flags, expected), "{options:?}");
        };

        check("", MsFlags::empty(), "vers=4.2,addr=::1 vers=4.1,addr=::1 vers=4.0,addr=::1");
        check("hard nfsvers=3,nolock noatime _netdev", MsFlags::MS_NOATIME, "vers=3,addr=::1,hard,nolock");
    }
}
