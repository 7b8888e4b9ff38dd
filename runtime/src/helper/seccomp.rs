//! The default seccomp filter, which allows what containerd's default profile allows.
//!
//! It is one short filter, because the kernel compiles it at each start. System calls newer than this list return
//! `ENOSYS`, so libraries fall back and nothing new is allowed by accident. Calls that reach beyond the container
//! return `EPERM` unless a granted capability covers them. `clone3` returns `ENOSYS`, because its flags are in memory
//! that no filter can inspect.

use crate::profile::{Denial, SeccompProfile};
use caps::{Capability, CapsHashSet};

/// Flags of `clone` that create namespaces.
const NAMESPACES: libc::c_int = libc::CLONE_NEWNS
    | libc::CLONE_NEWUTS
    | libc::CLONE_NEWIPC
    | libc::CLONE_NEWUSER
    | libc::CLONE_NEWPID
    | libc::CLONE_NEWNET
    | libc::CLONE_NEWCGROUP;

/// Calls that are denied unless the container has one of the capabilities.
const RESTRICTED: &[(&[Capability], &str)] = &[
    (
        &[Capability::CAP_SYS_ADMIN],
        "mount umount umount2 pivot_root setns unshare fanotify_init lookup_dcookie quotactl quotactl_fd \
         sethostname setdomainname fsopen fsconfig fsmount fspick open_tree open_tree_attr move_mount \
         mount_setattr swapon swapoff",
    ),
    (&[Capability::CAP_SYS_ADMIN, Capability::CAP_BPF], "bpf"),
    (&[Capability::CAP_SYS_ADMIN, Capability::CAP_PERFMON], "perf_event_open"),
    (&[Capability::CAP_SYS_ADMIN, Capability::CAP_SYSLOG], "syslog"),
    (&[Capability::CAP_SYS_BOOT], "reboot"),
    (&[Capability::CAP_SYS_MODULE], "init_module finit_module delete_module"),
    (&[Capability::CAP_SYS_PACCT], "acct"),
    (&[Capability::CAP_SYS_PTRACE], "kcmp pidfd_getfd process_madvise"),
    (&[Capability::CAP_SYS_RAWIO], "iopl ioperm"),
    (&[Capability::CAP_SYS_TIME], "settimeofday stime clock_settime clock_settime64"),
    (&[Capability::CAP_SYS_TTY_CONFIG], "vhangup"),
    (&[Capability::CAP_DAC_READ_SEARCH], "open_by_handle_at"),
    (&[Capability::CAP_SYS_NICE], "move_pages migrate_pages mbind set_mempolicy set_mempolicy_home_node"),
    (
        &[],
        "kexec_load kexec_file_load userfaultfd add_key request_key keyctl io_uring_setup io_uring_enter \
         io_uring_register nfsservctl uselib ustat sysfs _sysctl vm86 vm86old bdflush pciconfig_iobase \
         pciconfig_read pciconfig_write",
    ),
];

/// `AF_ALG` exposes the kernel's crypto code, and `AF_VSOCK` is not confined to a network namespace.
const DENIED_SOCKETS: &[u32] = &[libc::AF_ALG as u32, libc::AF_VSOCK as u32];
/// `PER_LINUX` and `PER_LINUX32`, each also with `UNAME26`, and the query.
const PERSONALITIES: &[u32] = &[0, 8, 0x2_0000, 0x2_0008, u32::MAX];

/// The system calls that the default filter denies to a container with the default capabilities.
pub fn restricted_calls() -> impl Iterator<Item = &'static str> {
    RESTRICTED.iter().flat_map(|(_, names)| names.split_whitespace())
}

/// Permanently installs the filter in the calling thread, for a process that retains these capabilities. Needs
/// no_new_privs or CAP_SYS_ADMIN (seccomp(2)).
pub fn apply(capabilities: &CapsHashSet) -> Result<(), String> {
    let denied = RESTRICTED.iter().filter(|(required, _)| !required.iter().any(|cap| capabilities.contains(cap)));
    let names = denied.flat_map(|(_, names)| names.split_whitespace());
    let mut denials: Vec<_> = names.map(|name| (name, Denial::Always(libc::EPERM))).collect();
    denials.extend([("socket", Denial::OneOf(DENIED_SOCKETS)), ("personality", Denial::NoneOf(PERSONALITIES))]);
    if !capabilities.contains(&Capability::CAP_SYS_ADMIN) {
        denials.extend([("clone", Denial::AnyBitOf(NAMESPACES as u32)), ("clone3", Denial::Always(libc::ENOSYS))]);
    }

    let filter = SeccompProfile::denying(&denials)?;
    let installed = match filter.install() {
        // Set only when required, because no_new_privs breaks sudo and ping in every image.
        Err(error) if error.raw_os_error() == Some(libc::EACCES) => {
            nix::sys::prctl::set_no_new_privs().map_err(Into::into).and_then(|()| filter.install())
        }
        other => other,
    };
    installed.map_err(|error| format!("install the system call filter: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use libc::{EINVAL, ENOSYS, EPERM};

    /// Each call has an argument that makes the kernel return EINVAL if the filter allows it.
    #[test]
    fn filter_returns_expected_errno() {
        let check = |capabilities: &[Capability], call: i64, argument: i32, expected: i32| {
            let capabilities = capabilities.iter().copied().collect();
            let thread = std::thread::spawn(move || {
                apply(&capabilities).unwrap();
                // SAFETY: no pointers, and none of these calls succeeds.
                crate::sys::check(unsafe { libc::syscall(call, i64::from(argument), 0_i64, 0_i64, 0_i64, 0_i64) })
            });
            assert_eq!(thread.join().unwrap().unwrap_err().raw_os_error(), Some(expected), "{call} {argument:x}");
        };

        let admin = &[Capability::CAP_SYS_ADMIN];
        check(&[], libc::SYS_pidfd_open, 0, EINVAL);
        check(&[], libc::SYS_unshare, 1, EPERM);
        check(admin, libc::SYS_unshare, 1, EINVAL);
        check(admin, libc::SYS_keyctl, -1, EPERM);
        check(&[], libc::SYS_clone3, 0, ENOSYS);
        check(admin, libc::SYS_clone3, 0, EINVAL);
        check(&[], libc::SYS_perf_event_open, 0, EPERM);
        check(&[], libc::SYS_adjtimex, 0, libc::EFAULT);
        check(&[], libc::SYS_socket, libc::AF_VSOCK, EPERM);
        check(&[], libc::SYS_socket, libc::AF_ALG, EPERM);
        check(&[], libc::SYS_socket, -1, libc::EAFNOSUPPORT);
        check(&[], libc::SYS_personality, libc::ADDR_NO_RANDOMIZE, EPERM);
        check(&[Capability::CAP_SYS_PTRACE], libc::SYS_pidfd_getfd, -1, libc::EBADF);
        check(&[], libc::SYS_clone, libc::CLONE_THREAD, EINVAL);

        for flag in [libc::CLONE_NEWUSER, libc::CLONE_NEWNET, libc::CLONE_NEWNS] {
            check(&[], libc::SYS_clone, libc::CLONE_THREAD | flag, EPERM);
            check(admin, libc::SYS_clone, libc::CLONE_THREAD | flag, EINVAL);
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn bpf_and_perfmon_capabilities_allow_their_calls() {
        skiff_test_support::require_root();

        for (cap, call) in [(Capability::CAP_BPF, libc::SYS_bpf), (Capability::CAP_PERFMON, libc::SYS_perf_event_open)]
        {
            let thread = std::thread::spawn(move || {
                apply(&[cap].into()).unwrap();
                // SAFETY: the kernel rejects the invalid first argument.
                crate::sys::check(unsafe { libc::syscall(call, -1_i64, 0_i64, 0_i64, 0_i64, 0_i64) })
            });
            assert_ne!(thread.join().unwrap().unwrap_err().raw_os_error(), Some(EPERM), "{cap}");
        }
    }
}
