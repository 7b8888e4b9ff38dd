//! Lists the ports that programs of this machine or of a pod listen on, from `/proc/net` (proc_net(5)).

use skiff_netlink::{diag, netns};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};

const TCP_LISTEN: &str = "0A";
const UDP_UNCONNECTED: &str = "07";

/// Set once sock_diag has listed a socket. Until then, an empty list may mean that the kernel lacks its module.
static HAS_TCP_DIAG: AtomicBool = AtomicBool::new(false);

/// Each socket's protocol, `TCP` or `UDP`, and address.
pub fn read() -> io::Result<Vec<(&'static str, SocketAddr)>> {
    // The table of TCP sockets costs milliseconds even while it is empty.
    let Listeners { tcp, udp } = of_process(std::process::id().cast_signed(), true)?;
    let tcp = tcp.into_iter().map(|address| ("TCP", SocketAddr::new(address.ip().to_canonical(), address.port())));
    Ok(tcp.chain(udp.into_iter().map(|address| ("UDP", address))).collect())
}

/// The listening sockets of a network namespace.
pub struct Listeners {
    pub tcp: Vec<SocketAddr>,
    pub udp: Vec<SocketAddr>,
}

/// Those in the network namespace of a process. Without `includes_udp`, only the TCP sockets.
pub fn of_process(pid: i32, includes_udp: bool) -> io::Result<Listeners> {
    // The counts cost far less than the lists, and a program that is starting has no sockets.
    let counts = read_both_families(&format!("/proc/{pid}/net/sockstat"))?;
    let has_udp = includes_udp && is_in_use(&counts, "UDP");

    Ok(Listeners {
        tcp: if is_in_use(&counts, "TCP") { tcp_of(pid)? } else { Vec::new() },
        udp: if has_udp { from_tables(&format!("/proc/{pid}/net/udp"), UDP_UNCONNECTED)? } else { Vec::new() },
    })
}

/// `counts` has lines such as `TCP6: inuse 2`.
fn is_in_use(counts: &str, protocol: &str) -> bool {
    counts.lines().any(|line| line.starts_with(protocol) && line.split(' ').nth(2) != Some("0"))
}

fn tcp_of(pid: i32) -> io::Result<Vec<SocketAddr>> {
    let namespace = std::fs::File::open(format!("/proc/{pid}/ns/net"))?;

    match netns::inside_file(&namespace, diag::tcp_listeners).flatten() {
        Ok(listeners) if !listeners.is_empty() || HAS_TCP_DIAG.load(Ordering::Relaxed) => {
            HAS_TCP_DIAG.store(true, Ordering::Relaxed);
            Ok(listeners)
        }
        // Every kernel has the slower tables.
        _ => from_tables(&format!("/proc/{pid}/net/tcp"), TCP_LISTEN),
    }
}

fn from_tables(path: &str, state: &str) -> io::Result<Vec<SocketAddr>> {
    Ok(read_both_families(path)?.lines().filter_map(|line| parse(line, state)).collect())
}

/// Reads a table, and its counterpart for IPv6.
fn read_both_families(path: &str) -> io::Result<String> {
    let four = std::fs::read_to_string(path)?;
    let six = match std::fs::read_to_string(format!("{path}6")) {
        // The kernel has no IPv6.
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        table => table?,
    };
    Ok(four + &six)
}

fn parse(line: &str, state: &str) -> Option<SocketAddr> {
    let mut fields = line.split_whitespace();
    let (address, port) = fields.nth(1)?.split_once(':')?;
    if fields.nth(1)? != state {
        return None;
    }

    // Each 32-bit word is printed as a number in the host's byte order.
    let mut bytes = Vec::new();
    for start in (0..address.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(address.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(bytes) {
        Ok(bytes) => IpAddr::from(bytes),
        Err(bytes) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical(),
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}
