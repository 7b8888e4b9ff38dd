//! Which devices a container may open, whatever nodes it makes or its image brings: those that it finds in `/dev` anyway, and those that it was given.
//!
//! Installers of systems and programs that lock themselves into a directory make a `null` of their own. Version 1 of control groups takes a list
//! (Kernel documentation, "Device Whitelist Controller"), version 2 a program (cgroup-v2, "Device controller").

use std::fs;
use std::io::{self, Write};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use crate::cgroup::Cgroup;
use crate::spec::Device;
use crate::sys;

/// Major and minor of null, zero, full, random, urandom, tty, ptmx, and of all pseudo-terminals, which open through their own file system only.
const OPEN: [(i32, Option<i32>); 8] =
    [(1, Some(3)), (1, Some(5)), (1, Some(7)), (1, Some(8)), (1, Some(9)), (5, Some(0)), (5, Some(2)), (136, None)];

/// What may be opened, and how.
struct Rule {
    is_block: bool,
    major: i32,
    minor: Option<i32>,
    read: bool,
    write: bool,
}

impl Rule {
    fn of(device: &Device) -> io::Result<Rule> {
        let is_device = |file: &fs::Metadata| file.file_type().is_block_device() || file.file_type().is_char_device();
        let file = fs::metadata(&device.source).ok().filter(is_device);
        let file = file.ok_or_else(|| io::Error::other(format!("{} is no device", device.source.display())))?;
        let (major, minor) = (libc::major(file.rdev()) as i32, Some(libc::minor(file.rdev()) as i32));
        Ok(Rule { is_block: file.file_type().is_block_device(), major, minor, read: device.read, write: device.write })
    }

    /// As version 1 takes it.
    fn line(&self) -> String {
        let kind = if self.is_block { 'b' } else { 'c' };
        let minor = self.minor.map_or("*".into(), |minor| minor.to_string());
        let (read, write) = (if self.read { "r" } else { "" }, if self.write { "w" } else { "" });
        format!("{kind} {}:{minor} {read}{write}m", self.major)
    }
}

/// Puts the filter in force for a group without children. False on a host that has none or does not let us: device files must be inert there.
pub fn confine(cgroup: &Cgroup, given: &[Device]) -> io::Result<bool> {
    let open = OPEN.map(|(major, minor)| Ok(Rule { is_block: false, major, minor, read: true, write: true }));
    let rules = open.into_iter().chain(given.iter().map(Rule::of)).collect::<io::Result<Vec<_>>>()?;
    let Some(dir) = cgroup.find("devices") else { return Ok(false) };
    let Err(error) = (if cgroup.unified { attach(dir, &rules) } else { list(dir, &rules) }) else { return Ok(true) };
    match error.raw_os_error() {
        Some(libc::EPERM | libc::EACCES | libc::ENOSYS | libc::EINVAL) => Ok(false),
        _ => Err(error),
    }
}

fn list(dir: &Path, rules: &[Rule]) -> io::Result<()> {
    let mut allow = fs::OpenOptions::new().write(true).open(dir.join("devices.allow"))?;
    fs::write(dir.join("devices.deny"), "a")?;
    let open: Vec<String> = rules.iter().map(Rule::line).collect();
    for rule in open.iter().map(String::as_str).chain(["c *:* m", "b *:* m"]) {
        match allow.write_all(rule.as_bytes()) {
            // A group above does not have it to give.
            Err(error) if error.raw_os_error() == Some(libc::EPERM) => {}
            written => written?,
        }
    }
    Ok(())
}

/// Operation, registers (the source in the high half), offset and constant: RFC 9669, for little-endian machines.
#[repr(C)]
struct Instruction(u8, u8, i16, i32);

/// It is given three words (access and kind, major, minor), and answers 1 for yes.
fn program(rules: &[Rule]) -> Vec<Instruction> {
    const MKNOD: i32 = 1;
    const READ: i32 = 2;
    const WRITE: i32 = 4;
    const BLOCK: i32 = 1;
    const CHARACTER: i32 = 2;
    let (access, kind, major, minor) = (2, 3, 4, 5);
    let load = |register: u8, word: i16| Instruction(0x61, 1 << 4 | register, 4 * word, 0);
    let shift_right = |register, bits| Instruction(0x77, register, 0, bits);
    let and = |register, mask| Instruction(0x57, register, 0, mask);
    let skip_unless = |register, value, count| Instruction(0x55, register, count, value);
    let skip_if_any = |register, mask, count| Instruction(0x45, register, count, mask);
    let answer = |value| [Instruction(0xb7, 0, 0, value), Instruction(0x95, 0, 0, 0)];
    let mut all = vec![load(access, 0), load(kind, 0), load(major, 1), load(minor, 2)];
    all.extend([shift_right(access, 16), and(access, !MKNOD), and(kind, 0xffff), skip_unless(access, 0, 2)]);
    all.extend(answer(1));
    for rule in rules {
        let rest = 2 + i16::from(rule.minor.is_some());
        let refused = if rule.read { 0 } else { READ } | if rule.write { 0 } else { WRITE };
        all.extend((refused != 0).then(|| skip_if_any(access, refused, rest + 2)));
        all.extend([
            skip_unless(kind, if rule.is_block { BLOCK } else { CHARACTER }, rest + 1),
            skip_unless(major, rule.major, rest),
        ]);
        all.extend(rule.minor.map(|its_minor| skip_unless(minor, its_minor, 2)));
        all.extend(answer(1));
    }
    all.extend(answer(0));
    all
}

/// The program stays as long as the group, and those of groups above go on counting (bpf(2)).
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
    let (program, group) = (program(rules), fs::File::open(dir)?);
    let (instructions, license) = (program.as_ptr() as u64, c"Apache-2.0".as_ptr() as u64);
    let load = Load { kind: PROG_TYPE_CGROUP_DEVICE, count: program.len() as u32, instructions, license };
    // SAFETY: `load` and what it points to outlive the call, and the size is its own.
    let fd = sys::check(unsafe { libc::syscall(libc::SYS_bpf, PROG_LOAD, &load, size_of::<Load>()) })?;
    // SAFETY: the descriptor is new and ours.
    let loaded = unsafe { OwnedFd::from_raw_fd(fd as RawFd) };
    let attach = [group.as_raw_fd() as u32, loaded.as_raw_fd() as u32, CGROUP_DEVICE, ALLOW_MULTI];
    // SAFETY: the four words outlive the call, and the size is theirs.
    sys::check(unsafe { libc::syscall(libc::SYS_bpf, PROG_ATTACH, &attach, size_of_val(&attach)) }).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The tests of containers use the version that has the controllers; a hybrid host can try the other one here.
    #[test]
    #[ignore = "needs root and cgroup v2"]
    fn the_program_of_version_2() {
        let roots = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"].map(Path::new);
        let root = roots.into_iter().find(|root| root.join("cgroup.controllers").exists());
        let root = root.expect("cgroup v2 is mounted");
        let name = format!("skiff-devices-{}", std::process::id());
        let group = Cgroup { unified: true, dirs: vec![(String::new(), root.join(&name))] };
        group.make().unwrap();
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
