//! Connectivity and path MTU probes to other nodes' pod ranges, with a diagnosis of failures.
//!
//! Probes travel between the nodes' addresses in their pod CIDRs, so they follow the same path as pod traffic. No
//! listener is needed: the remote kernel replies to echo requests (RFC 792, RFC 4443), and a TCP reset or port
//! unreachable also proves reachability.

use crate::config::inner_address;
use crate::peers::{PeerPath, UDP_PORT};
use nix::sys::socket::{
    AddressFamily, SockFlag, SockProtocol, SockType, SockaddrStorage, bind, connect, setsockopt, socket, sockopt,
};
use skiff_netlink::Cidr;
use skiff_routes::checkup::ProbeResult;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::{Duration, Instant};

/// The timeout times the tries exceeds the kernel's one-second ICMP error rate limit.
const PROBE_TIMEOUT: Duration = Duration::from_millis(600);
const QUICK_ECHO_TIMEOUT: Duration = Duration::from_millis(50);
const TRIES: usize = 3;
const CONCURRENCY: usize = 32;
/// An unassigned port.
const CLOSED_PORT: u16 = 4;
const SMALL_BYTES: u32 = 100;
/// A peer learns of a new node shortly after it joins, so the first echoes are retried quickly.
const FIRST_ECHOES_MS: [u64; 5] = [20, 40, 80, 160, 600];
/// Number of packet sizes probed at once.
const SIZES_PER_ROUND: u32 = 32;

/// A path to probe, between two pod CIDRs.
#[derive(Debug)]
pub(crate) struct PathProbe {
    pub node: String,
    pub from: Cidr,
    pub to: Cidr,
    pub path: Option<PeerPath>,
    /// The pod MTU.
    pub mtu: u32,
    /// The MTU of the path's device.
    pub mtu_max: u32,
}

/// The probes that got a response.
#[derive(Debug, Clone, Copy)]
struct ProbeResponses {
    /// An echo to the peer's node address.
    machine: bool,
    /// An echo of `SMALL_BYTES` to the peer's address in its pod CIDR.
    small: bool,
    /// An echo of the full pod MTU.
    large: bool,
    tcp: bool,
    udp: bool,
}

/// Probes all paths from the calling thread's network namespace.
pub(crate) fn all(path_probes: &[PathProbe]) -> Vec<ProbeResult> {
    let run_batch = |batch: &[PathProbe]| {
        std::thread::scope(|scope| {
            let threads: Vec<_> = batch.iter().map(|path_probe| scope.spawn(move || probe_path(path_probe))).collect();
            threads.into_iter().flat_map(|thread| thread.join()).collect::<Vec<_>>()
        })
    };
    path_probes.chunks(CONCURRENCY).flat_map(run_batch).collect()
}

pub(crate) fn probe_path(path_probe: &PathProbe) -> ProbeResult {
    let probed = path_probe.path.map(|path| (path, run_probes(path_probe, path)));
    let is_silent = probed.is_none_or(|(_, responses)| !responses.small && !responses.tcp);
    let fault = match probed {
            Some((path, responses)) => fault(responses, path, path_probe.mtu),
            None => Some(
                "no route: the nodes have the same address, or their first addresses are of different families; check their --node-ip"
                    .into(),
            ),
        };
    ProbeResult { node: path_probe.node.clone(), pods: path_probe.to.to_string(), fault, is_silent }
}

/// Finds the path MTU by probing (as in RFC 8899), because ICMP errors are often dropped. `None` if even the IP minimum
/// fails.
pub(crate) fn path_mtu(path_probe: &PathProbe) -> Option<u32> {
    path_probe.path?;
    let from = inner_address(path_probe.from);
    let to = inner_address(path_probe.to);
    let min_mtu = path_probe.mtu_max.min(if to.is_ipv4() { 576 } else { 1280 });
    FIRST_ECHOES_MS
        .iter()
        .find_map(|ms| echoes(from, to, &[min_mtu], Duration::from_millis(*ms), Fragmentation::Forbidden).ok())?;

    // Send each size twice, so that packet loss is not mistaken for a low MTU.
    let largest = |sizes: &[u32]| echoes(from, to, &sizes.repeat(2), PROBE_TIMEOUT, Fragmentation::Forbidden).ok();
    let mtu = search_mtu(min_mtu, path_probe.mtu_max, largest);

    // Confirm the result, so that a transient outage is not mistaken for one either.
    let is_confirmed = mtu == path_probe.mtu_max || largest(&[mtu + 1, mtu]) == Some(mtu);
    is_confirmed.then_some(mtu)
}

/// Searches for the largest size that passes. `largest` returns the greatest passing size from a descending list.
fn search_mtu(mut lower_bound: u32, mut upper_bound: u32, largest: impl Fn(&[u32]) -> Option<u32>) -> u32 {
    lower_bound = largest(&[upper_bound]).unwrap_or(lower_bound);
    while lower_bound < upper_bound {
        let step = (upper_bound - lower_bound).div_ceil(SIZES_PER_ROUND);
        let sizes: Vec<_> = (lower_bound + 1..=upper_bound).rev().step_by(step as usize).collect();
        lower_bound = largest(&sizes).unwrap_or(lower_bound);
        upper_bound = sizes.iter().rfind(|size| **size > lower_bound).map_or(lower_bound, |lost| lost - 1);
    }
    lower_bound
}

fn passes(attempt: &dyn Fn() -> io::Result<()>) -> bool {
    (0..TRIES).any(|_| attempt().map_or_else(|error| error.kind() == ErrorKind::ConnectionRefused, |()| true))
}

/// Whether an address responds to ICMP or, failing that, to TCP.
pub(crate) fn responds(from: IpAddr, to: IpAddr) -> bool {
    let connect_closed_port = || dial(SockType::Stream, None, from, (to, CLOSED_PORT).into());
    (0..2).any(|_| echo(from, to, SMALL_BYTES).is_ok())
        || connect_closed_port().map_or_else(|error| error.kind() == ErrorKind::ConnectionRefused, |_| true)
}

/// Returns the nodes of the paths that do not respond. Only a path whose first echo is late gets a thread.
pub(crate) fn silent(path_probes: &[PathProbe]) -> Vec<String> {
    std::thread::scope(|scope| {
        let mut retries = Vec::new();
        for path_probe in path_probes {
            let from = inner_address(path_probe.from);
            let to = inner_address(path_probe.to);
            if echoes(from, to, &[SMALL_BYTES], QUICK_ECHO_TIMEOUT, Fragmentation::Allowed).is_err() {
                retries.push(scope.spawn(move || (!responds(from, to)).then(|| path_probe.node.clone())));
            }
        }
        retries.into_iter().flat_map(|retry| retry.join()).flatten().collect()
    })
}

fn run_probes(path_probe: &PathProbe, path: PeerPath) -> ProbeResponses {
    let node_ip = path.node_ip();
    let from = inner_address(path_probe.from);
    let to = inner_address(path_probe.to);
    let small = passes(&|| echo(from, to, SMALL_BYTES));
    let tcp = passes(&|| dial(SockType::Stream, None, from, (to, CLOSED_PORT).into()).map(drop));

    ProbeResponses {
        machine: small || tcp || passes(&|| echo(Cidr::around(node_ip, 0).base(), node_ip, SMALL_BYTES)),
        large: small && passes(&|| echo(from, to, path_probe.mtu)),
        udp: small && passes(&|| datagram(from, to)),
        small,
        tcp,
    }
}

fn fault(responses: ProbeResponses, path: PeerPath, mtu: u32) -> Option<String> {
    let node_ip = path.node_ip();
    let is_tunnel = matches!(path, PeerPath::Tunnel { .. });
    Some(match responses {
        // Across NAT, the node's own address is private and never responds.
        ProbeResponses { machine: false, .. } if matches!(path, PeerPath::Encrypted { .. }) => format!("no response over WireGuard, or from the machine at {node_ip}: it is down, or a firewall drops UDP port {}", crate::encrypted::UDP_PORT),
        ProbeResponses { machine: false, .. } => format!("no response, even from the machine at {node_ip}: it is down, unreachable, or behind NAT or a firewall"),
        ProbeResponses { small: false, tcp: false, .. } if matches!(path, PeerPath::Encrypted { .. }) => format!("the machine responds, but WireGuard does not: open UDP port {} in both directions, and check that both agents run with --overlay wireguard", crate::encrypted::UDP_PORT),
        ProbeResponses { small: false, tcp: false, .. } if is_tunnel => format!("the machine responds, but the overlay does not: open UDP port {UDP_PORT} in both directions"),
        ProbeResponses { small: false, tcp: false, .. } => "the machine responds, but its pod addresses do not: a firewall or the network drops them (clouds check sources); allow them, or start all nodes with --overlay vxlan".into(),
        ProbeResponses { small: false, .. } => "TCP passes, ICMP does not, which breaks path MTU discovery: allow ICMP between pod addresses".into(),
        ProbeResponses { large: false, .. } => format!("small packets pass, those of {mtu} bytes are lost: the path MTU is below the MTU of the nodes' devices; lower their MTU, or set --mtu"),
        ProbeResponses { tcp: true, udp: true, .. } => return None,
        ProbeResponses { tcp, .. } => {
            let offload = if is_tunnel { ", or checksums are wrong: try `ethtool -K skiff.vx tx off`" } else { "" };
            format!("ICMP passes, {} does not: a firewall drops it (the peer's host firewall may do so and still allow traffic to pods){offload}", if tcp { "UDP" } else { "TCP" })
        }
    })
}

fn dial(kind: SockType, protocol: Option<SockProtocol>, from: IpAddr, to: SocketAddr) -> io::Result<OwnedFd> {
    let family = if from.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    // `UdpSocket` is used only for its generic timeouts. The write timeout also limits `connect`.
    let socket = UdpSocket::from(socket(family, kind, SockFlag::SOCK_CLOEXEC, protocol)?);
    socket.set_read_timeout(Some(PROBE_TIMEOUT))?;
    socket.set_write_timeout(Some(PROBE_TIMEOUT))?;
    bind(socket.as_raw_fd(), &SockaddrStorage::from(SocketAddr::new(from, 0)))?;
    connect(socket.as_raw_fd(), &SockaddrStorage::from(to))?;
    Ok(socket.into())
}

fn datagram(from: IpAddr, to: IpAddr) -> io::Result<()> {
    let socket = UdpSocket::from(dial(SockType::Datagram, None, from, (to, CLOSED_PORT).into())?);
    socket.send(&[0])?;
    socket.recv(&mut [0]).map(drop)
}

/// One echo round trip of this size.
pub(crate) fn echo(from: IpAddr, to: IpAddr, bytes: u32) -> io::Result<()> {
    echoes(from, to, &[bytes.clamp(SMALL_BYTES, u16::MAX.into())], PROBE_TIMEOUT, Fragmentation::Allowed).map(drop)
}

#[derive(Clone, Copy, PartialEq)]
enum Fragmentation {
    Allowed,
    /// Also ignores the cached path MTU.
    Forbidden,
}

/// The largest size that is echoed in time. A reply to the first size returns immediately.
fn echoes(from: IpAddr, to: IpAddr, sizes: &[u32], timeout: Duration, fragmentation: Fragmentation) -> io::Result<u32> {
    // The payload is all zeros, so the checksum covers only the header; for IPv6 the kernel computes it. Only IPv4 raw
    // sockets return the IP header.
    let (protocol, request, reply, header, header_returned) = match to {
        IpAddr::V4(_) => (SockProtocol::Icmp, [8, 0, !8, !0], 0, 20, 20),
        IpAddr::V6(_) => (SockProtocol::IcmpV6, [128, 0, 0, 0], 129, 40, 0),
    };

    let socket = UdpSocket::from(dial(SockType::Raw, Some(protocol), from, (to, 0).into())?);
    socket.set_read_timeout(Some(timeout))?;
    setsockopt(&socket, sockopt::RcvBufForce, &(2 << 20))?;
    if fragmentation == Fragmentation::Forbidden {
        never_fragment(&socket, to)?;
    }

    let mut packet = vec![0; u16::MAX.into()];
    packet[..4].copy_from_slice(&request);
    let send = |size: &u32| socket.send(&packet[..(*size as usize).saturating_sub(header)]);
    // The first send may fail with an ICMP error for the previous packet.
    let sent = sizes.iter().filter(|size| send(size).or_else(|_| send(size)).is_ok()).count();

    let started_at = Instant::now();
    let mut largest = None;
    while sent > 0 && largest.as_ref() != sizes.first() {
        // Replies that arrived in time still count if this thread was delayed, up to a limit.
        let is_late = started_at.elapsed() >= timeout;
        socket.set_nonblocking(is_late)?;
        match socket.recv_from(&mut packet).map(|(length, source)| ((length + header - header_returned) as u32, source))
        {
            // Until it was connected, the raw socket also queued the replies of other hosts.
            Ok((_, source)) if source.ip() != to => {}
            Ok((size, _)) if packet[header_returned] == reply && sizes.contains(&size) && Some(size) > largest => {
                largest = Some(size)
            }
            Ok(_) if started_at.elapsed() < 4 * timeout => {}
            _ if is_late => break,
            // A firewall rejection does not count as a reply.
            _ => {}
        }
    }
    largest.ok_or(ErrorKind::TimedOut.into())
}

fn never_fragment(socket: &UdpSocket, to: IpAddr) -> nix::Result<()> {
    let (level, option, value) = match to {
        IpAddr::V4(_) => (libc::IPPROTO_IP, libc::IP_MTU_DISCOVER, libc::IP_PMTUDISC_PROBE),
        IpAddr::V6(_) => (libc::IPPROTO_IPV6, libc::IPV6_MTU_DISCOVER, libc::IPV6_PMTUDISC_PROBE),
    };
    let length = size_of_val(&value) as libc::socklen_t;
    // SAFETY: the option's value is one int, and its length is given.
    let result = unsafe { libc::setsockopt(socket.as_raw_fd(), level, option, (&raw const value).cast(), length) };
    nix::Error::result(result).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_exact_path_mtu() {
        for mtu_max in [576, 1450, 9000] {
            for mtu in 576..=mtu_max {
                assert_eq!(search_mtu(576, mtu_max, |sizes| sizes.iter().copied().find(|size| *size <= mtu)), mtu);
            }
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn replies_of_other_hosts_do_not_count() {
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
        let setup = "ip link set lo up; ip link add up0 up type veth; ip address add 192.0.2.1/24 dev up0";
        assert!(std::process::Command::new("sh").args(["-ec", setup]).status().unwrap().success());
        let own = IpAddr::from([192, 0, 2, 1]);
        let dead = IpAddr::from([192, 0, 2, 2]);
        let probe_dead = |_| echoes(own, dead, &[SMALL_BYTES], Duration::from_millis(1), Fragmentation::Allowed).ok();

        std::thread::scope(|scope| {
            let replies = scope.spawn(|| (0..200).filter_map(probe_dead).count());
            while !replies.is_finished() {
                echo(own, own, SMALL_BYTES).unwrap();
            }
            assert_eq!(replies.join().unwrap(), 0);
        });
    }

    #[test]
    fn diagnoses_fault_from_responses() {
        let node_ip = IpAddr::from([192, 0, 2, 1]);
        let direct = PeerPath::Direct { node_ip, device: 1 };
        let tunnel = PeerPath::Tunnel { node_ip, mac: [0; 6] };

        for (passes, path, expected) in [
            ("machine small large tcp udp", direct, "well"),
            ("", tunnel, "even from the machine at 192.0.2.1"),
            ("machine", tunnel, "UDP port 4789"),
            ("", PeerPath::Encrypted { node_ip }, "UDP port 51830"),
            ("machine", direct, "--overlay vxlan"),
            ("machine tcp", direct, "allow ICMP"),
            ("machine small tcp udp", tunnel, "1450 bytes are lost"),
            ("machine small large tcp", direct, "UDP does not"),
            ("machine small large", tunnel, "ethtool"),
        ] {
            let [machine, small, large, tcp, udp] =
                ["machine", "small", "large", "tcp", "udp"].map(|probe| passes.contains(probe));
            let diagnosis =
                fault(ProbeResponses { machine, small, large, tcp, udp }, path, 1450).unwrap_or("well".into());
            assert!(diagnosis.contains(expected), "{passes}: {diagnosis}");
        }
    }
}
