//! Relays DNS queries from a local cluster's nodes to this machine's loopback resolvers, such as systemd-resolved's
//! 127.0.0.53.
//!
//! Nodes read the machine's `/etc/resolv.conf`, but each has a separate loopback interface. The supervisor listens on
//! the same addresses inside each node's network namespace and forwards the queries from the machine's namespace.

use skiff_netlink::netns;
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// How often `/etc/resolv.conf` is read again.
pub const RELOAD_EVERY: Duration = Duration::from_secs(2);
/// Timeout for a query or a connection.
const RELAY_TIMEOUT: Duration = Duration::from_secs(10);
/// Bounds the supervisor's descriptors. A query beyond it is dropped, and its client retries.
static IN_FLIGHT: Semaphore = Semaphore::const_new(256);
/// The largest UDP message that resolvers negotiate with EDNS.
const MESSAGE_BYTES_MAX: usize = 4096;

/// The relays that were started, by node and address.
#[derive(Default)]
pub struct Relays(BTreeSet<(String, IpAddr)>);

impl Relays {
    /// Starts the relays that these nodes lack for the current `/etc/resolv.conf`.
    pub fn reconcile<'a>(&mut self, nodes: impl Iterator<Item = (&'a String, &'a File)>) {
        let resolvers = loopback_resolvers(&std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default());
        for (node, namespace) in nodes {
            for address in &resolvers {
                let is_new = self.0.insert((node.clone(), *address));
                if is_new && let Err(error) = start(namespace, SocketAddr::new(*address, 53)) {
                    eprintln!("{node} cannot use the resolver at {address}: {error:#}");
                }
            }
        }
    }
}

/// The loopback addresses among the name servers of a resolv.conf(5). Without any name server, libc queries 127.0.0.1.
fn loopback_resolvers(text: &str) -> Vec<IpAddr> {
    let server = |line: &str| line.strip_prefix("nameserver")?.split_whitespace().next()?.parse::<IpAddr>().ok();
    let servers: Vec<IpAddr> = text.lines().filter_map(server).collect();
    if servers.is_empty() {
        return vec![Ipv4Addr::LOCALHOST.into()];
    }
    servers.into_iter().filter(IpAddr::is_loopback).collect()
}

fn start(namespace: &File, resolver: SocketAddr) -> anyhow::Result<()> {
    let bind = || io::Result::Ok((std::net::UdpSocket::bind(resolver)?, std::net::TcpListener::bind(resolver)?));
    let (udp, tcp) = netns::inside_file(namespace, bind)??;
    udp.set_nonblocking(true)?;
    tcp.set_nonblocking(true)?;
    tokio::spawn(relay_udp(Arc::new(UdpSocket::from_std(udp)?), resolver));
    tokio::spawn(relay_tcp(TcpListener::from_std(tcp)?, resolver));
    Ok(())
}

async fn relay_udp(node: Arc<UdpSocket>, resolver: SocketAddr) {
    loop {
        let mut message = vec![0; MESSAGE_BYTES_MAX];
        let Ok((length, client)) = node.recv_from(&mut message).await else { continue };
        let node = node.clone();
        spawn_bounded(async move {
            let upstream = UdpSocket::bind((resolver.ip(), 0)).await?;
            upstream.connect(resolver).await?;
            upstream.send(&message[..length]).await?;
            let length = upstream.recv(&mut message).await?;
            node.send_to(&message[..length], client).await.map(drop)
        });
    }
}

async fn relay_tcp(node: TcpListener, resolver: SocketAddr) {
    loop {
        match node.accept().await {
            Ok((mut client, _)) => spawn_bounded(async move {
                tokio::io::copy_bidirectional(&mut client, &mut TcpStream::connect(resolver).await?).await.map(drop)
            }),
            Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

fn spawn_bounded(relay: impl Future<Output = io::Result<()>> + Send + 'static) {
    if let Ok(permit) = IN_FLIGHT.try_acquire() {
        tokio::spawn(async move {
            // The client sees a failure as a missing response.
            let _ = timeout(RELAY_TIMEOUT, relay).await;
            drop(permit);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_resolvers_are_relayed() {
        let check = |text: &str, expected: &[&str]| {
            let found: Vec<String> = loopback_resolvers(text).iter().map(IpAddr::to_string).collect();
            assert_eq!(found, expected, "{text}");
        };

        check("nameserver 127.0.0.53\noptions edns0", &["127.0.0.53"]);
        check("nameserver 192.0.2.1\n# nameserver 127.0.0.2\nnameserver\t::1 # local", &["::1"]);
        check("nameserver 192.0.2.1", &[]);
        check("search example", &["127.0.0.1"]);
    }
}
