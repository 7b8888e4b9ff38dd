//! Tests the network from inside a pod, for `skiff doctor`.
//!
//! A probe pod is a network namespace without a process. It is attached like any other pod, so its packets cross the
//! same veth pair, Service rules, firewall chains and routes. It listens on one TCP port, as a target for the probe
//! pods of other nodes.

use crate::config::PodNetworkOptions;
use crate::network::Network;
use crate::{pods, probe};
use anyhow::{Result, ensure};
use skiff_netlink::{Cidr, netns};
use std::fs::File;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::time::Duration;

const PORT: u16 = 8080;
const TIMEOUT: Duration = Duration::from_secs(1);
const TRIES: usize = 3;

/// One test.
#[derive(Debug, Clone)]
pub enum Check {
    /// Cluster DNS resolves this name.
    Dns(String),
    /// A Service accepts a TCP connection.
    Service(SocketAddr),
    /// Another probe pod accepts a TCP connection and echoes a full-sized packet.
    Pod(IpAddr),
}

/// Call [`ProbePod::remove`] to release its addresses.
#[derive(Debug)]
pub struct ProbePod {
    pub ips: Vec<IpAddr>,
    uid: String,
    network: Network,
    namespace: File,
    /// The kernel completes handshakes without an `accept`.
    _listeners: Vec<TcpListener>,
}

impl ProbePod {
    /// `id` distinguishes concurrent probes.
    pub async fn create(network: &Network, id: &str) -> Result<ProbePod> {
        ensure!(!network.with(|inner| Ok(inner.config.plugins)).await?, "CNI plugins manage this node's pod network");
        let uid = format!("{}{id}", pods::PROBE_UID);
        let namespace = netns::create()?;
        let path = format!("/proc/self/fd/{}", namespace.as_raw_fd());
        let ips = network.attach(&uid, path.as_ref(), PodNetworkOptions::default()).await?;
        let listen = || ips.iter().map(|ip| TcpListener::bind((*ip, PORT))).collect::<io::Result<Vec<_>>>();
        match netns::inside_file(&namespace, listen).map_err(anyhow::Error::from).and_then(|bound| Ok(bound?)) {
            Ok(_listeners) => Ok(ProbePod { ips, uid, network: network.clone(), namespace, _listeners }),
            Err(error) => network.detach(&uid).await.and(Err(error)),
        }
    }

    pub async fn remove(&self) -> Result<()> {
        self.network.detach(&self.uid).await
    }

    /// Runs the checks concurrently, and returns the error of each, if any.
    pub async fn run(&self, checks: Vec<Check>) -> Result<Vec<Option<String>>> {
        let settings = self.network.with(|inner| Ok((inner.config.dns_ip, inner.routing.pod_mtu(&inner.config))));
        let (dns_ip, mtu) = settings.await?;
        let namespace = self.namespace.try_clone()?;

        let run_probes = move || {
            std::thread::scope(|scope| {
                let threads: Vec<_> = checks.iter().map(|check| scope.spawn(move || run(check, dns_ip, mtu))).collect();
                threads
                    .into_iter()
                    .map(|thread| thread.join().unwrap_or(Err("the probe crashed".into())).err())
                    .collect()
            })
        };
        Ok(tokio::task::spawn_blocking(move || netns::inside_file(&namespace, run_probes)).await??)
    }
}

fn unspecified_like(ip: IpAddr) -> IpAddr {
    Cidr::around(ip, 0).base()
}

fn run(check: &Check, dns_ip: Option<IpAddr>, mtu: u32) -> Result<(), String> {
    let connect = |address: SocketAddr| {
        retry(|| TcpStream::connect_timeout(&address, TIMEOUT).map(drop))
            .map_err(|reason| format!("TCP to {address}: {reason}"))
    };
    match check {
        Check::Dns(name) => {
            let server = dns_ip.ok_or("the node has no cluster DNS address")?;
            retry(|| resolve(server, name)).map_err(|reason| format!("query for {name} at {server}: {reason}"))
        }
        Check::Service(address) => connect(*address),
        Check::Pod(ip) => {
            connect((*ip, PORT).into())?;
            retry(|| probe::echo(unspecified_like(*ip), *ip, mtu))
                .map_err(|reason| format!("ping of {mtu} bytes to {ip}: {reason}"))
        }
    }
}

fn retry(attempt: impl Fn() -> io::Result<()>) -> Result<(), String> {
    let mut result = attempt();
    for _ in 1..TRIES {
        result = result.or_else(|_| attempt());
    }

    result.map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => "timed out".into(),
        _ => error.to_string(),
    })
}

/// Queries the address of a name in the server's own family (RFC 1035, 4.1).
fn resolve(server: IpAddr, name: &str) -> io::Result<()> {
    let mut query = vec![0x53, 0x4b, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split_terminator('.') {
        query.push(label.len() as u8);
        query.extend(label.bytes());
    }
    query.extend([0, 0, if server.is_ipv4() { 1 } else { 28 }, 0, 1]);

    let socket = UdpSocket::bind((unspecified_like(server), 0))?;
    let mut response = [0; 512];
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.connect((server, 53))?;
    socket.send(&query)?;
    socket.recv(&mut response)?;

    match (response[3] & 0xf, u16::from_be_bytes([response[6], response[7]])) {
        (0, 1..) => Ok(()),
        (code, _) => Err(io::Error::other(format!("the response has no address (rcode {code})"))),
    }
}
