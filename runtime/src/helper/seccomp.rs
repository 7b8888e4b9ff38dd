//! Which system calls a container may make.
//!
//! One short filter, since the kernel compiles it at each start. What the kernel did not have when this was written
//! answers "not implemented" (so that libraries fall back, and nothing new is open by accident); what reaches beyond the
//! container answers "not permitted" unless a capability that was granted speaks for it; `clone3` answers "not
//! implemented", because its flags are in memory where no filter can see them. In the spirit of Docker's profile.

use caps::{Capability, CapsHashSet};

use crate::profile::SeccompProfile;

/// Flags of `clone` that make namespaces.
const NAMESPACES: libc::c_int = libc::CLONE_NEWNS
    | libc::CLONE_NEWUTS
    | libc::CLONE_NEWIPC
    | libc::CLONE_NEWUSER
    | libc::CLONE_NEWPID
    | libc::CLONE_NEWNET
    | libc::CLONE_NEWCGROUP;

/// What is refused, by the capability that opens it; nothing opens what has none.
const REFUSED: &[(Option<Capability>, &[i64])] = &[
    (
        Some(Capability::CAP_SYS_ADMIN),
        &[
            libc::SYS_mount,
            libc::SYS_umount2,
            libc::SYS_pivot_root,
            libc::SYS_setns,
            libc::SYS_unshare,
            libc::SYS_bpf,
            libc::SYS_perf_event_open,
            libc::SYS_fanotify_init,
            libc::SYS_lookup_dcookie,
            libc::SYS_quotactl,
            libc::SYS_quotactl_fd,
            libc::SYS_sethostname,
            libc::SYS_setdomainname,
            libc::SYS_fsopen,
            libc::SYS_fsconfig,
            libc::SYS_fsmount,
            libc::SYS_fspick,
            libc::SYS_open_tree,
            libc::SYS_move_mount,
            libc::SYS_mount_setattr,
            libc::SYS_swapon,
            libc::SYS_swapoff,
        ],
    ),
    (Some(Capability::CAP_SYS_BOOT), &[libc::SYS_reboot]),
    (Some(Capability::CAP_SYS_MODULE), &[libc::SYS_init_module, libc::SYS_finit_module, libc::SYS_delete_module]),
    (Some(Capability::CAP_SYS_PACCT), &[libc::SYS_acct]),
    (
        Some(Capability::CAP_SYS_TIME),
        &[libc::SYS_settimeofday, libc::SYS_clock_settime, libc::SYS_clock_adjtime, libc::SYS_adjtimex],
    ),
    (Some(Capability::CAP_SYSLOG), &[libc::SYS_syslog]),
    (Some(Capability::CAP_SYS_TTY_CONFIG), &[libc::SYS_vhangup]),
    (Some(Capability::CAP_DAC_READ_SEARCH), &[libc::SYS_open_by_handle_at]),
    (Some(Capability::CAP_SYS_NICE), &[libc::SYS_move_pages, libc::SYS_mbind, libc::SYS_set_mempolicy]),
    (
        None,
        &[
            libc::SYS_kexec_load,
            libc::SYS_userfaultfd,
            libc::SYS_add_key,
            libc::SYS_request_key,
            libc::SYS_keyctl,
            libc::SYS_io_uring_setup,
            libc::SYS_io_uring_enter,
            libc::SYS_io_uring_register,
            libc::SYS_nfsservctl,
        ],
    ),
    #[cfg(target_arch = "x86_64")]
    (Some(Capability::CAP_SYS_RAWIO), &[libc::SYS_iopl, libc::SYS_ioperm]),
    #[cfg(target_arch = "x86_64")]
    (None, &[libc::SYS_kexec_file_load, libc::SYS_uselib, libc::SYS_ustat, libc::SYS_sysfs, libc::SYS__sysctl]),
];

/// Installs the filter for a process that keeps these capabilities in the calling thread, for good. Needs no_new_privs or CAP_SYS_ADMIN (seccomp(2)).
pub fn apply(keeps: &CapsHashSet) -> Result<(), String> {
    let closed = REFUSED.iter().filter(|(opens, _)| !opens.is_some_and(|cap| keeps.contains(&cap)));
    let refused = closed.flat_map(|(_, calls)| *calls).map(|call| (*call, libc::EPERM));
    let flags = if keeps.contains(&Capability::CAP_SYS_ADMIN) { 0 } else { NAMESPACES };
    let filter = SeccompProfile::refusing(refused.chain([(libc::SYS_clone3, libc::ENOSYS)]), flags)?;
    let installed = match filter.install() {
        // Only where it must be: no_new_privs takes sudo and ping from every image.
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

    /// Each call has an argument for which the kernel says EINVAL, where the filter lets it get that far.
    #[test]
    fn what_the_kernel_answers_under_it() {
        let check = |keeps: &[Capability], call: i64, argument: i32, expect: i32| {
            let keeps = keeps.iter().copied().collect();
            let answer = std::thread::spawn(move || {
                apply(&keeps).unwrap();
                // SAFETY: no pointers, and none of these calls succeeds.
                crate::sys::check(unsafe { libc::syscall(call, i64::from(argument), 0_i64, 0_i64, 0_i64, 0_i64) })
            });
            assert_eq!(answer.join().unwrap().unwrap_err().raw_os_error(), Some(expect), "{call} {argument:x}");
        };
        let admin = &[Capability::CAP_SYS_ADMIN];
        check(&[], libc::SYS_pidfd_open, 0, EINVAL);
        check(&[], libc::SYS_unshare, 1, EPERM);
        check(admin, libc::SYS_unshare, 1, EINVAL);
        check(admin, libc::SYS_keyctl, -1, EPERM);
        check(admin, libc::SYS_clone3, 0, ENOSYS);
        check(&[], libc::SYS_clone, libc::CLONE_THREAD, EINVAL);
        for flag in [libc::CLONE_NEWUSER, libc::CLONE_NEWNET, libc::CLONE_NEWNS] {
            check(&[], libc::SYS_clone, libc::CLONE_THREAD | flag, EPERM);
            check(admin, libc::SYS_clone, libc::CLONE_THREAD | flag, EINVAL);
        }
    }
}
