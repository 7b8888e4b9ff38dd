//! System call name-to-number tables for seccomp filters. Each list is ordered by syscall number; `-` marks an
//! unassigned number.

/// The highest system call number in these tables (`listns`, Linux 6.19).
pub const LAST_KNOWN: u32 = 470;

/// From this number on, all architectures use the same numbering.
const FIRST_COMMON: u32 = 424;

const X86_64: &str = "
    read write open close stat fstat lstat poll lseek mmap mprotect munmap brk rt_sigaction rt_sigprocmask
    rt_sigreturn ioctl pread64 pwrite64 readv writev access pipe select sched_yield mremap msync mincore madvise
    shmget shmat shmctl dup dup2 pause nanosleep getitimer alarm setitimer getpid sendfile socket connect accept
    sendto recvfrom sendmsg recvmsg shutdown bind listen getsockname getpeername socketpair setsockopt getsockopt
    clone fork vfork execve exit wait4 kill uname semget semop semctl shmdt msgget msgsnd msgrcv msgctl fcntl flock
    fsync fdatasync truncate ftruncate getdents getcwd chdir fchdir rename mkdir rmdir creat link unlink symlink
    readlink chmod fchmod chown fchown lchown umask gettimeofday getrlimit getrusage sysinfo times ptrace getuid
    syslog getgid setuid setgid geteuid getegid setpgid getppid getpgrp setsid setreuid setregid getgroups setgroups
    setresuid getresuid setresgid getresgid getpgid setfsuid setfsgid getsid capget capset rt_sigpending
    rt_sigtimedwait rt_sigqueueinfo rt_sigsuspend sigaltstack utime mknod uselib personality ustat statfs fstatfs
    sysfs getpriority setpriority sched_setparam sched_getparam sched_setscheduler sched_getscheduler
    sched_get_priority_max sched_get_priority_min sched_rr_get_interval mlock munlock mlockall munlockall vhangup
    modify_ldt pivot_root _sysctl prctl arch_prctl adjtimex setrlimit chroot sync acct settimeofday mount umount2
    swapon swapoff reboot sethostname setdomainname iopl ioperm create_module init_module delete_module
    get_kernel_syms query_module quotactl nfsservctl getpmsg putpmsg afs_syscall tuxcall security gettid readahead
    setxattr lsetxattr fsetxattr getxattr lgetxattr fgetxattr listxattr llistxattr flistxattr removexattr lremovexattr
    fremovexattr tkill time futex sched_setaffinity sched_getaffinity set_thread_area io_setup io_destroy io_getevents
    io_submit io_cancel get_thread_area lookup_dcookie epoll_create epoll_ctl_old epoll_wait_old remap_file_pages
    getdents64 set_tid_address restart_syscall semtimedop fadvise64 timer_create timer_settime timer_gettime
    timer_getoverrun timer_delete clock_settime clock_gettime clock_getres clock_nanosleep exit_group epoll_wait
    epoll_ctl tgkill utimes vserver mbind set_mempolicy get_mempolicy mq_open mq_unlink mq_timedsend mq_timedreceive
    mq_notify mq_getsetattr kexec_load waitid add_key request_key keyctl ioprio_set ioprio_get inotify_init
    inotify_add_watch inotify_rm_watch migrate_pages openat mkdirat mknodat fchownat futimesat newfstatat unlinkat
    renameat linkat symlinkat readlinkat fchmodat faccessat pselect6 ppoll unshare set_robust_list get_robust_list
    splice tee sync_file_range vmsplice move_pages utimensat epoll_pwait signalfd timerfd_create eventfd fallocate
    timerfd_settime timerfd_gettime accept4 signalfd4 eventfd2 epoll_create1 dup3 pipe2 inotify_init1 preadv pwritev
    rt_tgsigqueueinfo perf_event_open recvmmsg fanotify_init fanotify_mark prlimit64 name_to_handle_at
    open_by_handle_at clock_adjtime syncfs sendmmsg setns getcpu process_vm_readv process_vm_writev kcmp finit_module
    sched_setattr sched_getattr renameat2 seccomp getrandom memfd_create kexec_file_load bpf execveat userfaultfd
    membarrier mlock2 copy_file_range preadv2 pwritev2 pkey_mprotect pkey_alloc pkey_free statx io_pgetevents rseq
    uretprobe uprobe";

const AARCH64: &str = "
    io_setup io_destroy io_submit io_cancel io_getevents setxattr lsetxattr fsetxattr getxattr lgetxattr fgetxattr
    listxattr llistxattr flistxattr removexattr lremovexattr fremovexattr getcwd lookup_dcookie eventfd2 epoll_create1
    epoll_ctl epoll_pwait dup dup3 fcntl inotify_init1 inotify_add_watch inotify_rm_watch ioctl ioprio_set ioprio_get
    flock mknodat mkdirat unlinkat symlinkat linkat renameat umount2 mount pivot_root nfsservctl statfs fstatfs
    truncate ftruncate fallocate faccessat chdir fchdir chroot fchmod fchmodat fchownat fchown openat close vhangup
    pipe2 quotactl getdents64 lseek read write readv writev pread64 pwrite64 preadv pwritev sendfile pselect6 ppoll
    signalfd4 vmsplice splice tee readlinkat newfstatat fstat sync fsync fdatasync sync_file_range timerfd_create
    timerfd_settime timerfd_gettime utimensat acct capget capset personality exit exit_group waitid set_tid_address
    unshare futex set_robust_list get_robust_list nanosleep getitimer setitimer kexec_load init_module delete_module
    timer_create timer_gettime timer_getoverrun timer_settime timer_delete clock_settime clock_gettime clock_getres
    clock_nanosleep syslog ptrace sched_setparam sched_setscheduler sched_getscheduler sched_getparam
    sched_setaffinity sched_getaffinity sched_yield sched_get_priority_max sched_get_priority_min
    sched_rr_get_interval restart_syscall kill tkill tgkill sigaltstack rt_sigsuspend rt_sigaction rt_sigprocmask
    rt_sigpending rt_sigtimedwait rt_sigqueueinfo rt_sigreturn setpriority getpriority reboot setregid setgid setreuid
    setuid setresuid getresuid setresgid getresgid setfsuid setfsgid times setpgid getpgid getsid setsid getgroups
    setgroups uname sethostname setdomainname getrlimit setrlimit getrusage umask prctl getcpu gettimeofday
    settimeofday adjtimex getpid getppid getuid geteuid getgid getegid gettid sysinfo mq_open mq_unlink mq_timedsend
    mq_timedreceive mq_notify mq_getsetattr msgget msgctl msgrcv msgsnd semget semctl semtimedop semop shmget shmctl
    shmat shmdt socket socketpair bind listen accept connect getsockname getpeername sendto recvfrom setsockopt
    getsockopt shutdown sendmsg recvmsg readahead brk munmap mremap add_key request_key keyctl clone execve mmap
    fadvise64 swapon swapoff mprotect msync mlock munlock mlockall munlockall mincore madvise remap_file_pages mbind
    get_mempolicy set_mempolicy migrate_pages move_pages rt_tgsigqueueinfo perf_event_open accept4 recvmmsg - - - - -
    - - - - - - - - - - - wait4 prlimit64 fanotify_init fanotify_mark name_to_handle_at open_by_handle_at
    clock_adjtime syncfs setns sendmmsg process_vm_readv process_vm_writev kcmp finit_module sched_setattr
    sched_getattr renameat2 seccomp getrandom memfd_create bpf execveat userfaultfd membarrier mlock2 copy_file_range
    preadv2 pwritev2 pkey_mprotect pkey_alloc pkey_free statx io_pgetevents rseq kexec_file_load";

const COMMON: &str = "
    pidfd_send_signal io_uring_setup io_uring_enter io_uring_register open_tree move_mount fsopen fsconfig fsmount
    fspick pidfd_open clone3 close_range openat2 pidfd_getfd faccessat2 process_madvise epoll_pwait2 mount_setattr
    quotactl_fd landlock_create_ruleset landlock_add_rule landlock_restrict_self memfd_secret process_mrelease
    futex_waitv set_mempolicy_home_node cachestat fchmodat2 map_shadow_stack futex_wake futex_wait futex_requeue
    statmount listmount lsm_get_self_attr lsm_set_self_attr lsm_list_modules mseal setxattrat getxattrat listxattrat
    removexattrat open_tree_attr file_getattr file_setattr listns";

/// The 32-bit system calls below [`FIRST_COMMON`] that the default filter restricts.
const I386: &str = "
    mount=21 umount=22 stime=25 acct=51 umount2=52 ustat=62 sethostname=74 settimeofday=79 uselib=86 swapon=87
    reboot=88 ioperm=101 syslog=103 iopl=110 vhangup=111 vm86old=113 swapoff=115 clone=120 setdomainname=121
    init_module=128 delete_module=129 quotactl=131 bdflush=134 sysfs=135 personality=136 _sysctl=149 vm86=166
    nfsservctl=169 pivot_root=217 lookup_dcookie=253 clock_settime=264 mbind=274 set_mempolicy=276 kexec_load=283
    add_key=286 request_key=287 keyctl=288 migrate_pages=294 unshare=310 move_pages=317 perf_event_open=336
    fanotify_init=338 open_by_handle_at=342 setns=346 kcmp=349 finit_module=350 bpf=357 socket=359 userfaultfd=374
    clock_settime64=404";

const ARM: &str = "
    mount=21 umount=22 stime=25 acct=51 umount2=52 ustat=62 sethostname=74 settimeofday=79 uselib=86 swapon=87
    reboot=88 syslog=103 vhangup=111 swapoff=115 clone=120 setdomainname=121 init_module=128 delete_module=129
    quotactl=131 bdflush=134 sysfs=135 personality=136 _sysctl=149 nfsservctl=169 pivot_root=218 lookup_dcookie=249
    clock_settime=262 pciconfig_iobase=271 pciconfig_read=272 pciconfig_write=273 socket=281 add_key=309
    request_key=310 keyctl=311 mbind=319 set_mempolicy=321 unshare=337 move_pages=344 kexec_load=347
    perf_event_open=364 fanotify_init=367 open_by_handle_at=371 setns=375 kcmp=378 finit_module=379 bpf=386
    userfaultfd=388 migrate_pages=400 kexec_file_load=401 clock_settime64=404";

/// Returns this host's 32-bit compatibility architecture (`AUDIT_ARCH_*`) and the numbers of its restricted system
/// calls.
pub fn compat() -> Option<(u32, SyscallNumbers)> {
    let (arch, arch_calls) = match std::env::consts::ARCH {
        "x86_64" => (0x4000_0003, I386),
        "aarch64" => (0x4000_0028, ARM),
        _ => return None,
    };
    let pairs = arch_calls.split_whitespace().filter_map(|pair| pair.split_once('='));
    let arch_calls = pairs.filter_map(|(name, number)| Some((name, number.parse().ok()?)));
    Some((arch, arch_calls.chain(COMMON.split_whitespace().zip(FIRST_COMMON..)).collect()))
}

/// System call numbers by name.
pub type SyscallNumbers = std::collections::HashMap<&'static str, u32>;

/// Returns the native architecture (`AUDIT_ARCH_*`) and its system call list, or `None` if it is unsupported.
pub fn native() -> Option<(u32, &'static str)> {
    match std::env::consts::ARCH {
        "x86_64" => Some((0xc000_003e, X86_64)),
        "aarch64" => Some((0xc000_00b7, AARCH64)),
        _ => None,
    }
}

/// Returns the native system call numbers by name.
pub fn numbers() -> SyscallNumbers {
    let (_, arch_calls) = native().unwrap_or_default();
    let numbered = arch_calls.split_whitespace().zip(0..).chain(COMMON.split_whitespace().zip(FIRST_COMMON..));
    numbered.filter(|(name, _)| *name != "-").collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syscall_numbers_match_libc() {
        let calls = numbers();
        let check = |name: &str, expected: i64| assert_eq!(i64::from(calls[name]), expected, "{name}");
        check("read", libc::SYS_read);
        check("execve", libc::SYS_execve);
        check("rseq", libc::SYS_rseq);
        check("clone3", libc::SYS_clone3);
        check("mseal", libc::SYS_mseal);
        check("listns", LAST_KNOWN.into());
    }
}
