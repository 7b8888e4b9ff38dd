//! Preflight checks of whether this host can run a server or an agent. They need no running Skiff and leave nothing
//! behind.

use anyhow::Context as _;
use nix::errno::Errno;
use nix::mount::{MsFlags, mount, umount};
use nix::sched::{CloneFlags, unshare};
use skiff_operations::doctor::host::HostOptions;
use skiff_operations::doctor::report::DoctorReport;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub const LAYER_PORT: u16 = 6445;
pub const VXLAN_PORT: u16 = 4789;
/// Protocol, default port, and the advice if it is in use.
const PORTS: [(&str, u16, &str); 4] = [
    ("tcp", 6443, "use another --listen on the server"),
    ("tcp", 2380, "use another --peer-port on the server"),
    ("tcp", LAYER_PORT, "use another --layer-port on all nodes"),
    ("udp", VXLAN_PORT, "VXLAN needs it; use --overlay wireguard instead"),
];
const HOLDER_ATTEMPTS: u32 = 5;
const HOLDER_PAUSE: Duration = Duration::from_millis(200);

const UNPRIVILEGED: &str = "this host: it is an unprivileged container (a user namespace), in which Skiff cannot run \
                            pods reliably: use a virtual machine";

/// What a server or an agent needs of the host.
pub struct Needs {
    pub runs_pods: bool,
    /// The ports of the API, the store, layer sharing and VXLAN; `None` for one that is not used.
    pub ports: [Option<u16>; 4],
}

/// Checks the host for a server with default flags. Returns a summary of the checks that ran.
pub fn run(options: &HostOptions, report: &mut DoctorReport) -> String {
    check(options, &Needs { runs_pods: true, ports: PORTS.map(|(_, port, _)| Some(port)) }, report);
    "preflight check of this host".into()
}

pub fn check(options: &HostOptions, needs: &Needs, report: &mut DoctorReport) {
    let dir = options.data_dir.ancestors().find(|dir| dir.is_dir()).unwrap_or(Path::new("."));
    let is_root = nix::unistd::geteuid().is_root();
    let mut check = |subject: &str, faults: Vec<String>| {
        if faults.is_empty() {
            report.passed.push(subject.to_owned());
        } else {
            report.add_faults(faults.into_iter().map(|fault| format!("this host: {fault}")));
        }
    };
    let failure = |outcome: anyhow::Result<()>| outcome.err().map(|error| format!("{error:#}")).into_iter().collect();

    if needs.runs_pods {
        check("cgroup controllers, disk space and inodes", skiff_node::diagnostics::host_faults(dir));
    }

    if is_root {
        check("running as root", Vec::new());

        let pairs = options
            .cluster_cidr
            .iter()
            .flat_map(|pods| options.service_cidr.iter().map(move |services| (*pods, *services)));
        let conflict = pairs.into_iter().try_for_each(|(pods, services)| skiff_network::check_ranges(pods, services));
        check("the pod and Service ranges conflict with no route", failure(conflict));

        if needs.runs_pods {
            check(&format!("overlayfs on {}", dir.display()), failure(overlay(dir)));
            check("the system calls of Linux 5.12", failure(mount_calls()));

            let [.., vxlan_port] = needs.ports;
            let network = skiff_network::preflight::kernel_support(vxlan_port.is_some());
            check("network namespaces, veth, nftables and VXLAN", failure(network));
        }

        let ports = PORTS.into_iter().zip(needs.ports);
        let faults = ports.filter_map(|((protocol, _, advice), port)| check_port((protocol, port?, advice)));
        check("no other program uses the ports 6443, 2380, 6445 and 4789/udp", faults.collect());
    } else {
        check("running as root", vec!["Skiff needs root: run this command with sudo".into()]);
        report.untested.push("ranges, overlayfs, nftables and ports: these checks need root".into());
    }

    if needs.runs_pods && fs::read_to_string("/proc/self/uid_map").is_ok_and(|map| is_user_namespace(&map)) {
        match report.faults().is_empty() {
            true => report.add_warnings([UNPRIVILEGED.to_owned()]),
            false => report.add_faults([UNPRIVILEGED.to_owned()]),
        }
    }
}

/// The initial namespace maps all IDs to themselves (user_namespaces(7)).
fn is_user_namespace(uid_map: &str) -> bool {
    !uid_map.split_whitespace().eq(["0", "0", "4294967295"])
}

/// Tries the newest system call that containers need. The kernel's version would not show a backport.
fn mount_calls() -> anyhow::Result<()> {
    // SAFETY: the kernel rejects the size of zero before it reads any pointer.
    let result = unsafe { libc::syscall(libc::SYS_mount_setattr, -1_isize, 0_usize, 0_usize, 0_usize, 0_usize) };
    anyhow::ensure!(
        Errno::result(result) != Err(Errno::ENOSYS),
        "the kernel lacks mount_setattr, so no container can start: install Linux 5.12 or later"
    );
    Ok(())
}

/// Mounts an overlay on the filesystem of `dir`, in a private mount namespace.
fn overlay(dir: &Path) -> anyhow::Result<()> {
    let scratch = dir.join(format!(".skiff-doctor-{}", std::process::id()));
    fs::create_dir(&scratch).with_context(|| format!("cannot write to {}", dir.display()))?;

    let attempt = || {
        ["lower", "upper", "work", "merged"].iter().try_for_each(|name| fs::create_dir(scratch.join(name)))?;
        unshare(CloneFlags::CLONE_NEWNS).context("cannot create a mount namespace")?;
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)?;

        // Unsharing the namespace also gave this thread a private working directory.
        std::env::set_current_dir(&scratch)?;
        let layers = "lowerdir=lower,upperdir=upper,workdir=work";
        mount(Some("overlay"), "merged", Some("overlay"), MsFlags::empty(), Some(layers)).with_context(|| {
            format!(
                "cannot mount overlayfs on {} (modprobe overlay, or use a --data-dir on ext4 or XFS)",
                dir.display()
            )
        })?;
        anyhow::Ok(umount("merged")?)
    };

    let outcome = std::thread::scope(|scope| scope.spawn(attempt).join());
    fs::remove_dir_all(&scratch)?;
    outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Returns a fault if a program other than Skiff listens on the port.
fn check_port((protocol, port, advice): (&str, u16, &str)) -> Option<String> {
    let fault = |holder: &str| Some(format!("port {port}/{protocol} is in use by {holder}: {advice}"));

    for _ in 0..HOLDER_ATTEMPTS {
        let tables =
            ["", "6"].map(|family| fs::read_to_string(format!("/proc/net/{protocol}{family}")).unwrap_or_default());
        let inode = tables.iter().flat_map(|table| table.lines()).find_map(|line| listener(line, port))?;

        match command_holding(inode).filter(|command| !command.is_empty()) {
            Some(command) if is_skiff(&command) => return None,
            Some(command) => return fault(command.split('\0').next().unwrap_or_default()),
            None if protocol == "udp" && nix::net::if_::if_nametoindex("skiff.vx").is_ok() => return None,
            // The holder may be exiting, as a server does after its address has changed.
            None => std::thread::sleep(HOLDER_PAUSE),
        }
    }

    fault("another program")
}

/// The socket's inode, if this line of `/proc/net/{tcp,udp}` is an unconnected socket on the port.
fn listener(line: &str, port: u16) -> Option<&str> {
    let fields: Vec<_> = line.split_whitespace().collect();
    let is_listening = fields.get(1)?.ends_with(&format!(":{port:04X}")) && fields.get(2)?.ends_with(":0000");
    fields.get(9).copied().filter(|_| is_listening)
}

/// The command line of a process that has the socket open.
fn command_holding(inode: &str) -> Option<String> {
    let socket = PathBuf::from(format!("socket:[{inode}]"));
    let has_socket = |process: &PathBuf| {
        let mut files = fs::read_dir(process.join("fd")).into_iter().flatten().flatten();
        files.any(|file| fs::read_link(file.path()).is_ok_and(|target| target == socket))
    };

    let process = fs::read_dir("/proc").ok()?.flatten().map(|entry| entry.path()).find(has_socket)?;
    fs::read_to_string(process.join("cmdline")).ok()
}

fn is_skiff(command: &str) -> bool {
    let program = command.split('\0').next().unwrap_or_default();
    program == "/proc/self/exe" || program.rsplit('/').next().is_some_and(|name| name.starts_with("skiff"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partial_id_map_is_a_user_namespace() {
        for (map, expected) in [("   0   0 4294967295\n", false), ("0 100000 65536\n", true), ("0 0 65536\n", true)] {
            assert_eq!(is_user_namespace(map), expected, "{map}");
        }
    }

    #[test]
    fn only_listening_sockets_hold_a_port() {
        let line = |remote| format!("0: 00000000:192B {remote} 0A 00000000:00000000 00:00000000 00000000 0 0 777 1");
        assert_eq!(listener(&line("00000000:0000"), 6443), Some("777"));
        assert_eq!(listener(&line("00000000:0000"), 2380), None);
        assert_eq!(listener(&line("0100007F:9C40"), 6443), None);
    }
}
