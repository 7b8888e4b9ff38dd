//! Device cgroup filter: a container may open only the default devices in `/dev` and those assigned to it, whatever
//! nodes it creates or its image contains.
//!
//! OS installers and programs that chroot create their own `null` node. cgroup v1 takes a list (kernel documentation,
//! "Device Whitelist Controller"), v2 an eBPF program (cgroup-v2, "Device controller").

use crate::cgroup::Cgroup;
use crate::spec::Device;
use crate::sys;
use std::fs;
use std::io::{self, Write};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

/// Major and minor numbers of null, zero, full, random, urandom, tty, ptmx, net/tun, and all pseudo-terminals, which
/// can only be opened through their devpts. Creating an interface with tun needs `CAP_NET_ADMIN`.
const DEFAULT_DEVICES: [(i32, Option<i32>); 9] = [
    (1, Some(3)),
    (1, Some(5)),
    (1, Some(7)),
    (1, Some(8)),
    (1, Some(9)),
    (5, Some(0)),
    (5, Some(2)),
    (10, Some(200)),
    (136, None),
];

/// An allowed device and its access modes.
struct Rule {
    is_block: bool,
    major: i32,
    minor: Option<i32>,
    read: bool,
    write: bool,
}

impl Rule {
    fn of(device: &Device) -> io::Result<Rule> {
        let is_device =
            |metadata: &fs::Metadata| metadata.file_type().is_block_device() || metadata.file_type().is_char_device();
        let metadata = fs::metadata(&device.source).ok().filter(is_device);
        let metadata =
            metadata.ok_or_else(|| io::Error::other(format!("{} is not a device", device.source.display())))?;
        let major = libc::major(metadata.rdev()) as i32;
        let minor = Some(libc::minor(metadata.rdev()) as i32);
        Ok(Rule {
            is_block: metadata.file_type().is_block_device(),
            major,
            minor,
            read: device.read,
            write: device.write,
        })
    }

    /// The rule in cgroup v1 syntax.
    fn to_v1_line(&self) -> String {
        let kind = if self.is_block { 'b' } else { 'c' };
        let minor = self.minor.map_or("*".into(), |minor| minor.to_string());
        let read = if self.read { "r" } else { "" };
        let write = if self.write { "w" } else { "" };
        format!("{kind} {}:{minor} {read}{write}m", self.major)
    }
}

/// Applies the filter to a leaf cgroup. Returns false if the host lacks or denies device filtering; mounts must then be
/// `nodev`.
pub fn confine(cgroup: &Cgroup, devices: &[Device]) -> io::Result<bool> {
    let default_rules =
        DEFAULT_DEVICES.map(|(major, minor)| Ok(Rule { is_block: false, major, minor, read: true, write: true }));
    let rules = default_rules.into_iter().chain(devices.iter().map(Rule::of)).collect::<io::Result<Vec<_>>>()?;

    let Some(dir) = cgroup.find("devices") else { return Ok(false) };
    let applied = if cgroup.unified { attach(dir, &rules) } else { write_v1_rules(dir, &rules) };
    let Err(error) = applied else { return Ok(true) };
    match error.raw_os_error() {
        Some(libc::EPERM | libc::EACCES | libc::ENOSYS | libc::EINVAL) => Ok(false),
        _ => Err(error),
    }
}

fn write_v1_rules(dir: &Path, rules: &[Rule]) -> io::Result<()> {
    let mut allow = fs::OpenOptions::new().write(true).open(dir.join("devices.allow"))?;
    fs::write(dir.join("devices.deny"), "a")?;

    let lines: Vec<String> = rules.iter().map(Rule::to_v1_line).collect();
    for rule in lines.iter().map(String::as_str).chain(["c *:* m", "b *:* m"]) {
        match allow.write_all(rule.as_bytes()) {
            // An ancestor cgroup denies this device.
            Err(error) if error.raw_os_error() == Some(libc::EPERM) => {}
            written => written?,
        }
    }
    Ok(())
}

/// Operation, registers (the source in the high half), offset and constant: RFC 9669, for little-endian machines.
#[repr(C)]
struct Instruction(u8, u8, i16, i32);

/// Builds the eBPF program, which receives three words (access and type, major, minor) and returns 1 to allow.
fn program(rules: &[Rule]) -> Vec<Instruction> {
    const MKNOD: i32 = 1;
    const READ: i32 = 2;
    const WRITE: i32 = 4;
    const BLOCK: i32 = 1;
    const CHARACTER: i32 = 2;

    // The registers that hold the fields of the request.
    let access = 2;
    let kind = 3;
    let major = 4;
    let minor = 5;

    let load = |register: u8, word: i16| Instruction(0x61, 1 << 4 | register, 4 * word, 0);
    let shift_right = |register, bits| Instruction(0x77, register, 0, bits);
    let and = |register, mask| Instruction(0x57, register, 0, mask);
    let skip_unless = |register, value, count| Instruction(0x55, register, count, value);
    let skip_if_any = |register, mask, count| Instruction(0x45, register, count, mask);
    let verdict = |value| [Instruction(0xb7, 0, 0, value), Instruction(0x95, 0, 0, 0)];

    let mut instructions = vec![load(access, 0), load(kind, 0), load(major, 1), load(minor, 2)];
    instructions.extend([shift_right(access, 16), and(access, !MKNOD), and(kind, 0xffff), skip_unless(access, 0, 2)]);
    instructions.extend(verdict(1));

    for rule in rules {
        let remaining = 2 + i16::from(rule.minor.is_some());
        let denied = if rule.read { 0 } else { READ } | if rule.write { 0 } else { WRITE };
        instructions.extend((denied != 0).then(|| skip_if_any(access, denied, remaining + 2)));
        instructions.extend([
            skip_unless(kind, if rule.is_block { BLOCK } else { CHARACTER }, remaining + 1),
            skip_unless(major, rule.major, remaining),
        ]);
        instructions.extend(rule.minor.map(|rule_minor| skip_unless(minor, rule_minor, 2)));
        instructions.extend(verdict(1));
    }

    instructions.extend(verdict(0));
    instructions
}

/// Attaches the program for the lifetime of the cgroup. Programs of ancestor cgroups still apply (bpf(2)).
fn attach(dir: &Path, rules: &[Rule]) -> io::Result<()> {
    const PROG_LOAD: libc::c_int = 5;
    const PROG_ATTACH: libc::c_int = 8;
    const PROG_TYPE_CGROUP_DEVICE: u32 = 15;
    const CGROUP_DEVICE: u32 = 6;
    const ALLOW_MULTI: u32 = 2;
    #[repr(C)]
    struct Load {
        kind: u32,
        count: u32,
        instructions: u64,
        license: u64,
    }

    let program = program(rules);
    let group = fs::File::open(dir)?;
    let instructions = program.as_ptr() as u64;
    let license = c"Apache-2.0".as_ptr() as u64;
    let load = Load { kind: PROG_TYPE_CGROUP_DEVICE, count: program.len() as u32, instructions, license };
    // SAFETY: `load` and the data it points to outlive the call, and the size is that of `load`.
    let fd = sys::check(unsafe { libc::syscall(libc::SYS_bpf, PROG_LOAD, &load, size_of::<Load>()) })?;
    // SAFETY: the descriptor is new and ours.
    let loaded = unsafe { OwnedFd::from_raw_fd(fd as RawFd) };

    let attach = [group.as_raw_fd() as u32, loaded.as_raw_fd() as u32, CGROUP_DEVICE, ALLOW_MULTI];
    // SAFETY: `attach` outlives the call, and the size is that of `attach`.
    sys::check(unsafe { libc::syscall(libc::SYS_bpf, PROG_ATTACH, &attach, size_of_val(&attach)) }).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The container tests use whichever version has the controllers; this lets a hybrid host test v2 as well.
    #[test]
    #[ignore = "needs root and cgroup v2"]
    fn v2_program_filters_devices() {
        skiff_test_support::require_root();

        let roots = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"].map(Path::new);
        let root = roots.into_iter().find(|root| root.join("cgroup.controllers").exists());
        let root = root.expect("this test needs a mounted cgroup v2 hierarchy");
        let name = format!("skiff-devices-{}", std::process::id());
        let group = Cgroup { unified: true, dirs: vec![(String::new(), root.join(&name))] };
        group.create().unwrap();
        let confined = confine(&group, &[]);
        let script = r#"echo 0 > $0/cgroup.procs; mount -t tmpfs t /tmp || exit
            for n in 'c 1 3' 'c 1 9' 'c 136 7' 'c 1 11' 'c 10 3' 'b 1 3'; do
                mknod /tmp/n $n && case $(head -c 0 /tmp/n 2>&1) in *permitted) echo no;; *) echo yes;; esac; rm /tmp/n
            done"#;
        let mut shell = std::process::Command::new("unshare");
        let output = shell.args(["-m", "sh", "-c", script]).arg(root.join(name)).env("LC_ALL", "C").output();
        group.destroy().unwrap();
        assert!(confined.unwrap());
        assert_eq!(String::from_utf8_lossy(&output.unwrap().stdout), "yes\nyes\nyes\nno\nno\nno\n");
    }
}
