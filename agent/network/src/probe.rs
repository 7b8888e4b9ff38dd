//! Tries the way to other nodes' pods, and says what is likely to be wrong with it.
//!
//! Packets go from this node's address among its pods to the other's, so they take the pods' way and carry the pods' addresses. Nobody has to listen there: the other
//! kernel answers an echo request (RFC 792, RFC 4443), and its refusal of a connection or a datagram is an answer as well.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::{Duration, Instant};

use nix::sys::socket::{
    AddressFamily, SockFlag, SockProtocol, SockType, SockaddrStorage, bind, connect, setsockopt, socket, sockopt,
};
use serde::{Deserialize, Serialize};
use skiff_netlink::Cidr;

use crate::config::inner_address;
use crate::peers::{UDP_PORT, Way};

/// Together longer than the second for which a kernel holds back further refusals.
const ANSWER_WITHIN: Duration = Duration::from_millis(600);
const TRIES: usize = 3;
const AT_ONCE: usize = 32;
/// Assigned to nothing.
const CLOSED_PORT: u16 = 4;
const SMALL_BYTES: u32 = 100;
/// A node that has just come is known to the other a moment later: its first echoes follow each other quickly.
const FIRST_ECHOES_MS: [u64; 5] = [20, 40, 80, 160, 600];
/// So many sizes are tried at once.
const RUNGS: u32 = 32;

/// A way that is to be tried, between two ranges of pods.
#[derive(Debug)]
pub(crate) struct Trial {
    pub node: String,
    pub from: Cidr,
    pub to: Cidr,
    pub way: Option<Way>,
    /// The pods'.
    pub mtu: u32,
    /// That of the way's device.
    pub mtu_max: u32,
}

/// What came of it.
#[derive(Debug, Serialize, Deserialize)]
pub struct Passage {
    pub node: String,
    /// Its range of pods.
    pub pods: String,
    /// What fails, likely why, and what to do; None where everything passes.
    pub fault: Option<String>,
}

/// What was answered.
#[derive(Debug, Clone, Copy)]
struct Answered {
    /// An echo of the other machine's own address.
    machine: bool,
    small: bool,
    /// An echo as large as pods send it.
    large: bool,
    tcp: bool,
    udp: bool,
}

/// In the calling thread's namespace.
pub(crate) fn all(trials: &[Trial]) -> Vec<Passage> {
    let some = |some: &[Trial]| {
        std::thread::scope(|scope| {
            let running: Vec<_> = some.iter().map(|trial| scope.spawn(move || one(trial))).collect();
            running.into_iter().flat_map(|thread| thread.join()).collect::<Vec<_>>()
        })
    };
    trials.chunks(AT_ONCE).flat_map(some).collect()
}

pub(crate) fn one(trial: &Trial) -> Passage {
    let fault = match trial.way {
            Some(way) => fault(ask(trial, way), way, trial.mtu),
            None => Some(
                "there is no route: the two have the same address, or their first ones are not of the same family; see their --node-ip"
                    .into(),
            ),
        };
    Passage { node: trial.node.clone(), pods: trial.to.to_string(), fault }
}

/// The largest packet that gets there and back, by trying (as RFC 8899 does): where the way is narrow, often nobody says so. None where not even the least does that IP demands.
pub(crate) fn path_mtu(trial: &Trial) -> Option<u32> {
    trial.way?;
    let (from, to) = (inner_address(trial.from), inner_address(trial.to));
    let least = trial.mtu_max.min(if to.is_ipv4() { 576 } else { 1280 });
    FIRST_ECHOES_MS.iter().find_map(|ms| echoes(from, to, &[least], Duration::from_millis(*ms), true).ok())?;
    // Twice each: a lost packet is no narrow way.
    let largest = |sizes: &[u32]| echoes(from, to, &sizes.repeat(2), ANSWER_WITHIN, true).ok();
    // Nor is one that broke meanwhile, or for a moment.
    Some(widest(least, trial.mtu_max, largest))
        .filter(|mtu| *mtu == trial.mtu_max || largest(&[*mtu + 1, *mtu]) == Some(*mtu))
}

/// `largest`: which of some sizes, the greatest first, is the greatest that passes.
fn widest(mut passes: u32, mut most: u32, largest: impl Fn(&[u32]) -> Option<u32>) -> u32 {
    passes = largest(&[most]).unwrap_or(passes);
    while passes < most {
        let step = (most - passes).div_ceil(RUNGS);
        let sizes: Vec<_> = (passes + 1..=most).rev().step_by(step as usize).collect();
        passes = largest(&sizes).unwrap_or(passes);
        most = sizes.iter().rfind(|size| **size > passes).map_or(passes, |lost| lost - 1);
    }
    passes
}

fn passes(once: &dyn Fn() -> io::Result<()>) -> bool {
    (0..TRIES).any(|_| once().map_or_else(|error| error.kind() == ErrorKind::ConnectionRefused, |()| true))
}

/// Whether an address responds to ICMP or, failing that, to TCP.
pub(crate) fn responds(from: IpAddr, to: IpAddr) -> bool {
    let refuses = || dial(SockType::Stream, None, from, (to, CLOSED_PORT).into());
    (0..2).any(|_| echo(from, to, SMALL_BYTES).is_ok())
        || refuses().map_or_else(|error| error.kind() == ErrorKind::ConnectionRefused, |_| true)
}

fn ask(trial: &Trial, way: Way) -> Answered {
    let node_ip = way.node_ip();
    let (from, to) = (inner_address(trial.from), inner_address(trial.to));
    let small = passes(&|| echo(from, to, SMALL_BYTES));
    let tcp = passes(&|| dial(SockType::Stream, None, from, (to, CLOSED_PORT).into()).map(drop));
    Answered {
        machine: small || tcp || passes(&|| echo(Cidr::around(node_ip, 0).base(), node_ip, SMALL_BYTES)),
        large: small && passes(&|| echo(from, to, trial.mtu)),
        udp: small && passes(&|| datagram(from, to)),
        small,
        tcp,
    }
}

fn fault(answered: Answered, way: Way, mtu: u32) -> Option<String> {
    let node_ip = way.node_ip();
    let is_tunnel = matches!(way, Way::Tunnel { .. });
    Some(match answered {
        Answered { machine: false, .. } => format!("nothing answers, not even the machine at {node_ip}: it is down, cut off, or behind a firewall"),
        Answered { small: false, tcp: false, .. } if matches!(way, Way::Encrypted { .. }) => format!("the machine answers, WireGuard does not: open UDP port {} between the two, both ways, and see that both agents run, with --overlay wireguard", crate::encrypted::UDP_PORT),
        Answered { small: false, tcp: false, .. } if is_tunnel => format!("the machine answers, the overlay does not: open UDP port {UDP_PORT} between the two, both ways"),
        Answered { small: false, tcp: false, .. } => "the machine answers, its pods' addresses do not: a firewall or the network drops them (clouds check sources); allow them, or start all nodes with --overlay vxlan".into(),
        Answered { small: false, .. } => "TCP passes, ICMP does not, so that nobody learns of packets that are too large: allow ICMP between pods' addresses".into(),
        Answered { large: false, .. } => format!("small packets pass, those of {mtu} bytes are lost: the way is narrower than the nodes' devices say; lower their MTU, or give --mtu"),
        Answered { tcp: true, udp: true, .. } => return None,
        Answered { tcp, .. } => {
            let offload = if is_tunnel { ", or checksums are wrong: try `ethtool -K skiff.vx tx off`" } else { "" };
            format!("ICMP passes, {} does not: a firewall drops it (the other machine's own may, and still let it through to pods){offload}", if tcp { "UDP" } else { "TCP" })
        }
    })
}

fn dial(kind: SockType, protocol: Option<SockProtocol>, from: IpAddr, to: SocketAddr) -> io::Result<OwnedFd> {
    let family = if from.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    // Its time-outs are those of any socket, and the one for sending bounds a connection's beginning, too.
    let socket = UdpSocket::from(socket(family, kind, SockFlag::SOCK_CLOEXEC, protocol)?);
    socket.set_read_timeout(Some(ANSWER_WITHIN))?;
    socket.set_write_timeout(Some(ANSWER_WITHIN))?;
    bind(socket.as_raw_fd(), &SockaddrStorage::from(SocketAddr::new(from, 0)))?;
    connect(socket.as_raw_fd(), &SockaddrStorage::from(to))?;
    Ok(socket.into())
}

fn datagram(from: IpAddr, to: IpAddr) -> io::Result<()> {
    let socket = UdpSocket::from(dial(SockType::Datagram, None, from, (to, CLOSED_PORT).into())?);
    socket.send(&[0])?;
    socket.recv(&mut [0]).map(drop)
}

/// One packet of so many bytes, there and back.
pub(crate) fn echo(from: IpAddr, to: IpAddr, bytes: u32) -> io::Result<()> {
    echoes(from, to, &[bytes.clamp(SMALL_BYTES, u16::MAX.into())], ANSWER_WITHIN, false).map(drop)
}

/// The greatest of these sizes that comes back in time; the first ends the waiting. `whole`: never in fragments, whatever the kernel believes of the way.
fn echoes(from: IpAddr, to: IpAddr, sizes: &[u32], within: Duration, whole: bool) -> io::Result<u32> {
    // Its own header is all that counts for the checksum, as zeros follow; for IPv6 the kernel writes it. Only IPv4 hands its header on with what comes.
    let (protocol, request, reply, header, handed) = match to {
        IpAddr::V4(_) => (SockProtocol::Icmp, [8, 0, !8, !0], 0, 20, 20),
        IpAddr::V6(_) => (SockProtocol::IcmpV6, [128, 0, 0, 0], 129, 40, 0),
    };
    let socket = UdpSocket::from(dial(SockType::Raw, Some(protocol), from, (to, 0).into())?);
    socket.set_read_timeout(Some(within))?;
    setsockopt(&socket, sockopt::RcvBufForce, &(2 << 20))?;
    if whole {
        never_fragment(&socket, to)?;
    }
    let mut packet = vec![0; u16::MAX.into()];
    packet[..4].copy_from_slice(&request);
    let send = |size: &u32| socket.send(&packet[..(*size as usize).saturating_sub(header)]);
    // The first may fail with what was said of the packet before it.
    let sent = sizes.iter().filter(|size| send(size).or_else(|_| send(size)).is_ok()).count();
    let (begun, mut largest) = (Instant::now(), None);
    while sent > 0 && largest.as_ref() != sizes.first() {
        // What came in time counts even if this thread was kept from reading it; but not without end.
        let is_late = begun.elapsed() >= within;
        socket.set_nonblocking(is_late)?;
        match socket.recv(&mut packet).map(|got| (got + header - handed) as u32) {
            Ok(size) if packet[handed] == reply && sizes.contains(&size) && Some(size) > largest => {
                largest = Some(size)
            }
            Ok(_) if begun.elapsed() < 4 * within => {}
            _ if is_late => break,
            // A firewall's refusal is no echo.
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
    let answer = unsafe { libc::setsockopt(socket.as_raw_fd(), level, option, (&raw const value).cast(), length) };
    nix::Error::result(answer).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_widest_packet_is_found_to_the_byte() {
        for most in [576, 1450, 9000] {
            for mtu in 576..=most {
                assert_eq!(widest(576, most, |sizes| sizes.iter().copied().find(|size| *size <= mtu)), mtu);
            }
        }
    }

    #[test]
    fn what_is_answered_says_what_is_wrong() {
        let node_ip = IpAddr::from([192, 0, 2, 1]);
        let (direct, tunnel) = (Way::Direct { node_ip, device: 1 }, Way::Tunnel { node_ip, mac: [0; 6] });
        let check = |passes: &str, way: Way, expect: &str| {
            let [machine, small, large, tcp, udp] =
                ["machine", "small", "large", "tcp", "udp"].map(|word| passes.contains(word));
            let said = fault(Answered { machine, small, large, tcp, udp }, way, 1450).unwrap_or("well".into());
            assert!(said.contains(expect), "{passes}: {said}");
        };
        check("machine small large tcp udp", direct, "well");
        check("", tunnel, "not even the machine at 192.0.2.1");
        check("machine", tunnel, "UDP port 4789");
        check("machine", direct, "--overlay vxlan");
        check("machine tcp", direct, "allow ICMP");
        check("machine small tcp udp", tunnel, "1450 bytes are lost");
        check("machine small large tcp", direct, "UDP does not");
        check("machine small large", tunnel, "ethtool");
    }
}
