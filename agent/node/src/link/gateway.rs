//! Connects the agent to a specific server through the `--server` address, when NAT or a load balancer hides the
//! server's advertised address.
//!
//! Heartbeats and calls need a connection to each server, and a load balancer picks any. A server's certificate names
//! its advertised address, so the agent reconnects until it gets the server that it wants.

use parking_lot::{Mutex, MutexGuard};
use rustls::ClientConfig;
use rustls::server::ParsedCertificate;
use skiff_client::grpc::{self, TlsStream};
use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long the advertised address is tried before the gateway is tried too.
const HEAD_START: Duration = Duration::from_millis(250);
/// After this many connections to other servers, the target is probably down and is tried only once per
/// [`RETRY_EVERY`].
const MISSES_MAX: u32 = 16;
const RETRY_EVERY: Duration = Duration::from_secs(1);
/// The failure is logged about ten seconds later, which is longer than a server restart.
const MISSES_LOGGED: u32 = MISSES_MAX + 10;

pub struct Gateway {
    /// `host:port` from `--server`.
    pub address: String,
    /// By advertised address: the number of consecutive connections that reached another server, and the time of the
    /// last.
    misses: Mutex<HashMap<SocketAddr, (u32, Instant)>>,
    /// By advertised address: the address at which the last connection to the server was made.
    dialed: Mutex<HashMap<SocketAddr, IpAddr>>,
}

impl Gateway {
    pub fn new(address: String) -> Gateway {
        Gateway { address, misses: Mutex::default(), dialed: Mutex::default() }
    }

    /// The gateway's address, if the last connection to this server went through it.
    pub fn used_for(&self, server: SocketAddr) -> Option<IpAddr> {
        self.dialed.lock().get(&server).copied().filter(|dialed| *dialed != server.ip())
    }

    /// Returns the address of `server` if it may be behind the gateway and its certificate distinguishes it from the
    /// other `advertised` servers.
    pub fn target(&self, server: &str, advertised: &[String]) -> Option<SocketAddr> {
        let target: SocketAddr = server.parse().ok()?;
        let addresses = advertised.iter().flat_map(|address| address.parse::<SocketAddr>());
        let on_same_host = addresses.filter(|address| address.ip() == target.ip());
        let is_eligible =
            !advertised.contains(&self.address) && !target.ip().is_loopback() && on_same_host.count() == 1;
        is_eligible.then_some(target)
    }

    /// Connects to `server`, directly or through the gateway.
    pub async fn dial(&self, server: SocketAddr, tls: Arc<ClientConfig>) -> io::Result<TlsStream> {
        let address = server.to_string();
        let mut direct = pin!(grpc::dial(None, &address, tls.clone()));
        let stream = match tokio::time::timeout(HEAD_START, &mut direct).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) => self.search(server, &tls).await.ok_or(error)?,
            Err(_) => tokio::select! {
                Ok(stream) = &mut direct => stream,
                Some(stream) = self.search(server, &tls) => stream,
                else => return Err(io::Error::other(format!("unreachable, also through {}", self.address))),
            },
        };

        self.dialed.lock().insert(server, stream.get_ref().0.peer_addr()?.ip());
        if self.misses().remove(&server).is_some_and(|(count, _)| count >= MISSES_LOGGED) {
            tracing::info!("the server at {server} is reachable again");
        }
        Ok(stream)
    }

    async fn search(&self, server: SocketAddr, tls: &Arc<ClientConfig>) -> Option<TlsStream> {
        while self
            .misses()
            .get(&server)
            .is_none_or(|(count, last_miss_at)| *count < MISSES_MAX || last_miss_at.elapsed() >= RETRY_EVERY)
        {
            let stream = grpc::dial(None, &self.address, tls.clone()).await.ok()?;
            if has_address(&stream, server.ip()) {
                return Some(stream);
            }

            let mut misses = self.misses();
            let (count, last_miss_at) = misses.entry(server).or_insert((0, Instant::now()));
            *count = count.saturating_add(1);
            *last_miss_at = Instant::now();
            if *count == MISSES_LOGGED {
                tracing::warn!(
                    "cannot reach the server at {server}, directly or through {}; unless it is down, make it reachable: the leader must receive this node's heartbeats",
                    self.address
                );
            }
        }
        None
    }

    fn misses(&self) -> MutexGuard<'_, HashMap<SocketAddr, (u32, Instant)>> {
        self.misses.lock()
    }
}

fn has_address(stream: &TlsStream, ip: IpAddr) -> bool {
    let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    let parsed = certificate.and_then(|der| ParsedCertificate::try_from(der).ok());
    parsed.is_some_and(|parsed| rustls::client::verify_server_name(&parsed, &ip.into()).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uses_gateway_only_for_identifiable_servers() {
        let check = |given: &str, server: &str, advertised: &[&str], expected: bool| {
            let advertised: Vec<_> = advertised.iter().map(ToString::to_string).collect();
            assert_eq!(Gateway::new(given.into()).target(server, &advertised).is_some(), expected, "{given} {server}");
        };

        let two = ["192.0.2.1:6443", "192.0.2.2:6443"];
        check("lb.example:6443", two[1], &two, true);
        check(two[0], two[1], &two, false);
        check("198.51.100.1:443", "198.51.100.1:443", &two, false);
        check("lb.example:6443", two[0], &[two[0], "192.0.2.1:7443"], false);
        check("localhost:6443", "127.0.0.1:6443", &["127.0.0.1:6443"], false);
    }
}
