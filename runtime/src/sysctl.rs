//! Namespaced sysctls (sysctl(8)) and their paths.
//!
//! Everything else below `/proc/sys` affects the host, so a pod can never set it, regardless of what the caller allows.

use std::path::PathBuf;

/// The namespace that a parameter belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Namespace {
    /// System V IPC and POSIX message queues.
    Ipc,
    /// The network.
    Network,
}

/// Converts a name to dotted form. As in sysctl(8), the first separator determines the form; converting swaps `/` and
/// `.` (`net/ipv4/conf/eth0.100/mtu` is `net.ipv4.conf.eth0/100.mtu`).
pub fn dotted(name: &str) -> String {
    match name.find(['.', '/']).map(|index| name.as_bytes()[index]) {
        Some(b'/') => swap_separators(name),
        _ => name.to_owned(),
    }
}

fn swap_separators(name: &str) -> String {
    let swap = |letter: char| match letter {
        '.' => '/',
        '/' => '.',
        other => other,
    };
    name.chars().map(swap).collect()
}

/// The namespace of a parameter (dotted name), or `None` if it is host-wide (ipc_namespaces(7), network_namespaces(7)).
pub fn namespace(name: &str) -> Option<Namespace> {
    let is_ipc = name == "kernel.sem"
        || ["kernel.shm", "kernel.msg", "fs.mqueue."].iter().any(|prefix| name.starts_with(prefix));
    if is_ipc {
        return Some(Namespace::Ipc);
    }
    name.starts_with("net.").then_some(Namespace::Network)
}

/// The path of a parameter. Fails unless it belongs to one of the pod's private namespaces.
pub(crate) fn file(name: &str, host_network: bool, host_ipc: bool) -> Result<PathBuf, String> {
    let name = dotted(name);
    let is_shared = match namespace(&name) {
        None => return Err(format!("the kernel parameter {name} is not namespaced and cannot be set for a pod")),
        Some(Namespace::Network) => host_network,
        Some(Namespace::Ipc) => host_ipc,
    };
    if is_shared {
        return Err(format!("the kernel parameter {name} cannot be set: the pod shares that namespace with the host"));
    }

    let path = swap_separators(&name);
    if path.contains('\0') || path.split('/').any(|part| matches!(part, "" | "." | "..")) {
        return Err(format!("{name:?} is not the name of a kernel parameter"));
    }
    Ok(PathBuf::from("/proc/sys").join(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_only_parameters_of_private_namespaces() {
        let check = |name: &str, host: (bool, bool), expected: Option<&str>| {
            assert_eq!(file(name, host.0, host.1).ok(), expected.map(PathBuf::from), "{name}");
        };

        let private = (false, false);
        check("net.ipv4.ip_forward", private, Some("/proc/sys/net/ipv4/ip_forward"));
        check("net/ipv4/ip_forward", private, Some("/proc/sys/net/ipv4/ip_forward"));
        check("net.ipv4.conf.eth0/100.rp_filter", private, Some("/proc/sys/net/ipv4/conf/eth0.100/rp_filter"));
        check("net/ipv4/conf/eth0.100/rp_filter", private, Some("/proc/sys/net/ipv4/conf/eth0.100/rp_filter"));
        check("kernel.shmmax", private, Some("/proc/sys/kernel/shmmax"));
        check("kernel.sem", private, Some("/proc/sys/kernel/sem"));
        check("fs.mqueue.msg_max", private, Some("/proc/sys/fs/mqueue/msg_max"));

        for name in
            ["kernel.printk_ratelimit_burst", "kernel.core_pattern", "vm.overcommit_memory", "fs.file-max", "net", ""]
        {
            check(name, private, None);
        }

        for name in
            ["net.//.kernel.core_pattern", "net/../kernel/core_pattern", "net..x", "kernel.shm/../x", "net.x\0y"]
        {
            let path = file(name, false, false).ok();
            assert!(path.as_ref().is_none_or(|path| !path.to_string_lossy().contains("..")), "{name}: {path:?}");
        }

        check("net.//.kernel.core_pattern", private, None);
        check("net/../kernel/core_pattern", private, None);
        check("net.ipv4.ip_forward", (true, false), None);
        check("kernel.shmmax", (true, false), Some("/proc/sys/kernel/shmmax"));
        check("kernel.shmmax", (false, true), None);
    }
}
