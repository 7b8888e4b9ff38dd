//! Container process credentials: user and groups resolved from the image's files, capabilities and no_new_privs.

use crate::spec::Security;
use crate::sys;
use caps::{CapSet, Capability, CapsHashSet};
use nix::fcntl::OFlag;
use nix::unistd::{Gid, Uid, getresgid, getresuid, setgroups, setresgid, setresuid};
use std::fs;
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::path::Path;

/// Docker's default capabilities, which images expect.
const DEFAULT: [Capability; 14] = [
    Capability::CAP_CHOWN,
    Capability::CAP_DAC_OVERRIDE,
    Capability::CAP_FSETID,
    Capability::CAP_FOWNER,
    Capability::CAP_MKNOD,
    Capability::CAP_NET_RAW,
    Capability::CAP_SETGID,
    Capability::CAP_SETUID,
    Capability::CAP_SETFCAP,
    Capability::CAP_SETPCAP,
    Capability::CAP_NET_BIND_SERVICE,
    Capability::CAP_SYS_CHROOT,
    Capability::CAP_KILL,
    Capability::CAP_AUDIT_WRITE,
];

/// The largest user or group id, as in Kubernetes. The kernel takes 4294967295 for "leave unchanged", which would mean
/// root.
const ID_MAX: u32 = i32::MAX as u32;

/// Size limit for an image's passwd(5) or group(5), enough for tens of thousands of users.
const ACCOUNT_FILE_BYTES_MAX: u64 = 4 << 20;

/// A resolved user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct User {
    pub uid: u32,
    pub gid: u32,
    pub groups: Vec<u32>,
    pub home: String,
}

/// Resolves `user[:group]` and the overrides against the texts of passwd(5) and group(5).
pub fn resolve(security: &Security, passwd: &str, group: &str) -> Result<User, String> {
    let (user, group_name) = match security.user.split_once(':') {
        Some((user, group)) => (user, Some(group)),
        None => (security.user.as_str(), None),
    };
    let name_or_uid = match (security.uid, user) {
        (Some(uid), _) => uid.to_string(),
        (None, "") => "0".into(),
        (None, user) => user.into(),
    };

    let entries = || passwd.lines().map(|line| line.split(':').collect::<Vec<_>>()).filter(|fields| fields.len() >= 6);
    let entry = entries().find(|fields| fields[0] == name_or_uid || fields[2] == name_or_uid);
    let number = |text: &str| text.parse::<u32>().ok();
    let uid =
        number(&name_or_uid).or_else(|| entry.as_ref().and_then(|fields| number(fields[2]))).ok_or_else(|| {
            format!("the image's /etc/passwd has no user {name_or_uid:?}; use an existing name or a numeric id")
        })?;

    let group_entries =
        || group.lines().map(|line| line.split(':').collect::<Vec<_>>()).filter(|fields| fields.len() >= 3);
    let gid = match (security.gid, group_name.filter(|_| security.uid.is_none())) {
        (Some(gid), _) => gid,
        (None, Some(name)) => number(name)
            .or_else(|| group_entries().find(|fields| fields[0] == name).and_then(|fields| number(fields[2])))
            .ok_or_else(|| {
                format!("the image's /etc/group has no group {name:?}; use an existing name or a numeric id")
            })?,
        (None, None) => entry.as_ref().and_then(|fields| number(fields[3])).unwrap_or(0),
    };

    let mut groups = security.groups.clone();
    if let Some(entry) = entry.as_ref().filter(|_| !security.strict_groups) {
        let is_member =
            |fields: &Vec<&str>| fields.get(3).is_some_and(|names| names.split(',').any(|name| name == entry[0]));
        groups.extend(group_entries().filter(is_member).filter_map(|fields| number(fields[2])));
    }
    // Without it, a set-group-ID program would let the process shed its primary group and the denials that apply to it.
    groups.push(gid);
    groups.sort_unstable();
    groups.dedup();

    if let Some(id) = groups.iter().chain([&uid]).find(|id| **id > ID_MAX) {
        return Err(format!("the user or group id {id} is out of range; use one from 0 to {ID_MAX}"));
    }
    let home = entry.map(|fields| fields[5].to_owned()).filter(|home| !home.is_empty()).unwrap_or_else(|| "/".into());
    Ok(User { uid, gid, groups, home })
}

/// [`resolve`] against the files of the current root.
pub fn resolve_here(security: &Security) -> Result<User, String> {
    resolve(security, &account_file("/etc/passwd")?, &account_file("/etc/group")?)
}

/// Reads the image's passwd or group file; empty if it is missing. The image is untrusted, so the path may be a FIFO
/// without a writer or an endless file.
fn account_file(path: &str) -> Result<String, String> {
    let fail = |error: io::Error| format!("read {path} of the image: {error}");
    let root = fs::File::open("/").map_err(fail)?;
    let open = |flags| -> io::Result<Option<fs::File>> {
        let file = match sys::open_in_root(root.as_raw_fd(), Path::new(path), flags) {
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENOTDIR)) => return Ok(None),
            opened => fs::File::from(opened?),
        };
        Ok((file.metadata()?.is_file() && !sys::is_proc(&file)?).then_some(file))
    };

    // Opening a device can have effects by itself, so the type is checked first.
    if open(OFlag::O_PATH).map_err(fail)?.is_none() {
        return Ok(String::new());
    }
    let Some(file) = open(OFlag::O_RDONLY | OFlag::O_NONBLOCK | OFlag::O_NOCTTY).map_err(fail)? else {
        return Ok(String::new());
    };

    let mut bytes = Vec::new();
    file.take(ACCOUNT_FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(fail)?;
    if bytes.len() as u64 > ACCOUNT_FILE_BYTES_MAX {
        return Err(format!("{path} of the image has more than {ACCOUNT_FILE_BYTES_MAX} bytes"));
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// The capability set that results from a specification.
pub fn capabilities(security: &Security) -> Result<CapsHashSet, String> {
    if security.privileged {
        return Ok(caps::all());
    }

    let parse = |name: &String| -> Result<Vec<Capability>, String> {
        let upper = name.to_ascii_uppercase();
        if upper == "ALL" {
            return Ok(caps::all().into_iter().collect());
        }
        let full_name = if upper.starts_with("CAP_") { upper } else { format!("CAP_{upper}") };
        full_name.parse().map(|cap| vec![cap]).map_err(|_| format!("unknown capability {name:?} (see capabilities(7))"))
    };

    let mut set: CapsHashSet = DEFAULT.into_iter().collect();
    let (drop_all, drops): (Vec<_>, Vec<_>) =
        security.drop_capabilities.iter().partition(|name| name.eq_ignore_ascii_case("ALL"));
    if !drop_all.is_empty() {
        set.clear();
    }
    for name in &security.add_capabilities {
        set.extend(parse(name)?);
    }
    for name in drops {
        for cap in parse(name)? {
            set.remove(&cap);
        }
    }
    Ok(set)
}

/// First step, as root: removes everything outside `set` from the bounding set, so that no program can regain it.
pub fn limit_bounding_set(set: &CapsHashSet) -> Result<(), String> {
    for cap in caps::all() {
        if !set.contains(&cap) && caps::has_cap(None, CapSet::Bounding, cap).unwrap_or(false) {
            caps::drop(None, CapSet::Bounding, cap).map_err(|error| format!("drop {cap}: {error}"))?;
        }
    }
    Ok(())
}

/// Second step: switches to the user with exactly the capabilities of `set` that the host has.
pub fn become_user(user: &User, set: &CapsHashSet) -> Result<(), String> {
    let fail = |action: &str, error: io::Error| format!("{action}: {error}");
    let groups: Vec<Gid> = user.groups.iter().map(|gid| Gid::from_raw(*gid)).collect();
    setgroups(&groups).map_err(|error| fail("set supplemental groups", error.into()))?;

    let uid = Uid::from_raw(user.uid);
    let gid = Gid::from_raw(user.gid);
    setresgid(gid, gid, gid).map_err(|error| fail("set the group", error.into()))?;
    // Capabilities are preserved across the user change, then reduced to the set. A non-root program loses them at exec
    // anyway.
    nix::sys::prctl::set_keepcaps(true).map_err(|error| fail("keep capabilities", error.into()))?;
    setresuid(uid, uid, uid).map_err(|error| fail("set the user", error.into()))?;

    let users = getresuid().map_err(|error| fail("read the user", error.into()))?;
    let groups = getresgid().map_err(|error| fail("read the group", error.into()))?;
    if [users.real, users.effective, users.saved] != [uid; 3]
        || [groups.real, groups.effective, groups.saved] != [gid; 3]
    {
        return Err(format!("the process did not become user {uid} and group {gid}"));
    }

    let permitted = caps::read(None, CapSet::Permitted).map_err(|error| format!("read capabilities: {error}"))?;
    let set: CapsHashSet = set.intersection(&permitted).copied().collect();
    let no_capabilities = CapsHashSet::new();
    caps::set(None, CapSet::Inheritable, &no_capabilities)
        .map_err(|error| format!("clear inheritable capabilities: {error}"))?;
    caps::set(None, CapSet::Effective, &no_capabilities)
        .map_err(|error| format!("clear effective capabilities: {error}"))?;
    caps::set(None, CapSet::Permitted, &set).map_err(|error| format!("set capabilities: {error}"))?;
    caps::set(None, CapSet::Effective, &set).map_err(|error| format!("set capabilities: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolves_users_and_groups() {
        let passwd = "root:x:0:0:root:/root:/bin/sh\nweb:x:33:34:Web:/srv:/bin/false\nnohome:x:7:7:::";
        let group = "root:x:0:\nwww:x:34:\nextra:x:50:root,web\n";
        let check = |user: &str, uid: Option<u32>, gid: Option<u32>, expected: Option<(u32, u32, &[u32], &str)>| {
            let security = Security { user: user.into(), uid, gid, groups: vec![9], ..Security::default() };
            let actual = resolve(&security, passwd, group).ok();
            let expected =
                expected.map(|(uid, gid, groups, home)| User { uid, gid, groups: groups.to_vec(), home: home.into() });
            assert_eq!(actual, expected, "{user} {uid:?} {gid:?}");
        };

        check("", None, None, Some((0, 0, &[0, 9, 50], "/root")));
        check("web", None, None, Some((33, 34, &[9, 34, 50], "/srv")));
        check("33", None, None, Some((33, 34, &[9, 34, 50], "/srv")));
        check("web:extra", None, None, Some((33, 50, &[9, 50], "/srv")));
        check("1000:1001", None, None, Some((1000, 1001, &[9, 1001], "/")));
        check("web", Some(1000), None, Some((1000, 0, &[0, 9], "/")));
        check("", Some(33), Some(5), Some((33, 5, &[5, 9, 50], "/srv")));
        check("nohome", None, None, Some((7, 7, &[7, 9], "/")));
        check("nobody", None, None, None);
        check("web:none", None, None, None);
    }

    #[test]
    fn adds_and_drops_capabilities() {
        let check = |add: &[&str], drop: &[&str], expected: Option<usize>| {
            let to_strings = |names: &[&str]| names.iter().map(|name| name.to_string()).collect();
            let security = Security {
                add_capabilities: to_strings(add),
                drop_capabilities: to_strings(drop),
                ..Security::default()
            };
            assert_eq!(capabilities(&security).ok().map(|set| set.len()), expected, "+{add:?} -{drop:?}");
        };

        check(&[], &[], Some(14));
        check(&["NET_ADMIN"], &[], Some(15));
        check(&["cap_net_admin"], &["CHOWN"], Some(14));
        check(&["NET_BIND_SERVICE"], &["ALL"], Some(1));
        check(&["ALL"], &["SYS_ADMIN"], Some(caps::all().len() - 1));
        check(&["NO_SUCH"], &[], None);
    }

    #[test]
    fn ids_above_the_limit_are_rejected_from_every_source() {
        let passwd = "big:x:4294967295:1::/:\nbiggroup:x:1:2147483648::/:\nmember:x:2:2::/:";
        let group = "huge:x:4294967295:member";
        let resolved = |user: &str| resolve(&Security { user: user.into(), ..Security::default() }, passwd, group);

        for user in ["4294967295", "2147483648", "5:4294967295", "big", "biggroup", "member", "5:huge"] {
            assert!(resolved(user).unwrap_err().contains("out of range"), "{user}");
        }

        assert_eq!(resolved("2147483647").unwrap().uid, ID_MAX);
    }
}
