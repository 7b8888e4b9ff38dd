//! Cluster DNS in the data plane process: its sockets and its upstream resolvers.
//!
//! Linux allows no listener on one address while another program, such as dnsmasq, holds the same port on the wildcard
//! address. DNS then listens on [`FALLBACK_PORT`], and nftables redirects port 53 there. It also moves there to let
//! such a program start in a pod on the host's network. A file records the conflict, because Skiff may be the first to
//! start at the next boot.

use super::protocol::Config;
use anyhow::Context as _;
use nix::sys::socket::SockType;
use skiff_dns::{Server, Upstream, Zone};
use skiff_ingress::{Registration, Sockets};
use skiff_network::dns_redirect::DnsRedirect;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const DNS_PORT: u16 = 53;
/// An unused privileged port, so no unprivileged user can occupy it.
const FALLBACK_PORT: u16 = 54;
/// A process that has just exited may hold port 53 a moment longer, so the port is tried this often before the
/// fallback.
const BIND_ATTEMPTS: u32 = 10;
const BIND_RETRY_DELAY: Duration = Duration::from_millis(50);

pub struct Dns {
    pub server: Server,
    redirect: Option<DnsRedirect>,
    /// An attempt to leave port 53 has failed, as it does without nftables.
    cannot_move: bool,
    ip: IpAddr,
    configured: Vec<Upstream>,
    registrations: Vec<Registration>,
}

impl Dns {
    pub async fn start(config: &Config, sockets: &Sockets, zone: watch::Receiver<Arc<Zone>>) -> anyhow::Result<Dns> {
        let marker = config.host_resolver_marker.as_deref().map(Path::new);
        // The port is in use if this process has inherited it, and `open` then finds it.
        if marker.is_some_and(Path::exists)
            && let Ok(bound) = bind(SocketAddr::new(config.dns_ip, FALLBACK_PORT))
        {
            match Dns::start_on(bound, config, sockets, zone.clone()) {
                Ok(dns) => return Ok(dns),
                Err(error) => tracing::warn!("cannot leave port {DNS_PORT} to the host's resolver: {error:#}"),
            }
        }

        let dns = Dns::start_on(open(config.dns_ip, sockets).await?, config, sockets, zone)?;
        if dns.redirect.is_some()
            && let Some(marker) = marker
            && let Err(error) = std::fs::write(marker, "")
        {
            tracing::warn!("cannot write {}, so DNS may take port {DNS_PORT} after a boot: {error}", marker.display());
        }
        Ok(dns)
    }

    /// Moves to [`FALLBACK_PORT`], unless DNS is there already.
    pub fn free_standard_port(&mut self, config: &Config, sockets: &Sockets, zone: watch::Receiver<Arc<Zone>>) {
        if self.redirect.is_some() || self.cannot_move {
            return;
        }

        let bound = bind(SocketAddr::new(self.ip, FALLBACK_PORT)).map_err(anyhow::Error::from);
        match bound.and_then(|bound| Dns::start_on(bound, config, sockets, zone)) {
            Ok(moved) => *self = moved,
            Err(error) => {
                self.cannot_move = true;
                tracing::warn!("cluster DNS keeps port {DNS_PORT}, so no pod can bind it on all addresses: {error:#}");
            }
        }
    }

    fn start_on(
        (udp, tcp): (UdpSocket, TcpListener),
        config: &Config,
        sockets: &Sockets,
        zone: watch::Receiver<Arc<Zone>>,
    ) -> anyhow::Result<Dns> {
        udp.set_nonblocking(true)?;
        tcp.set_nonblocking(true)?;

        let ip = config.dns_ip;
        let address = udp.local_addr()?;
        let redirect = if address.port() == DNS_PORT {
            let _ = DnsRedirect::remove(ip)
                .inspect_err(|error| tracing::warn!("cannot remove the DNS redirect: {error:#}"));
            None
        } else {
            let redirect = DnsRedirect::install(address).context("port 53 cannot be redirected")?;
            tracing::info!("port {DNS_PORT} is left to other programs, so cluster DNS is redirected to {address}");
            Some(redirect)
        };

        let registrations = vec![sockets.register(&udp)?, sockets.register(&tcp)?];
        let configured: Vec<_> = config.dns_upstreams.iter().flat_map(|text| text.parse()).collect();
        let bound = vec![(udp.try_into()?, tcp.try_into()?)];
        let server = Server::start_on(bound, upstreams(&configured, ip), zone);
        Ok(Dns { server, redirect, cannot_move: false, ip, configured, registrations })
    }

    /// Repairs the redirect, and picks up changes of the host's resolv.conf.
    pub fn maintain(&mut self) -> anyhow::Result<()> {
        let upstreams = upstreams(&self.configured, self.ip);
        if self.server.set_upstreams(&upstreams) {
            let list: Vec<_> = upstreams.iter().map(|upstream| upstream.address().to_string()).collect();
            tracing::info!("resolv.conf changed: cluster DNS forwards to [{}]", list.join(", "));
        }

        if let Some(redirect) = &mut self.redirect
            && redirect.repair().context("cannot check the DNS redirect")?
        {
            tracing::warn!("repaired the nftables table skiff-dns, which another program had deleted");
        }
        Ok(())
    }

    pub async fn drain(mut self) {
        self.registrations.clear();
        self.server.drain().await;
    }
}

/// The resolvers of `--dns-upstream`, and the host's for the domains that those do not cover.
fn upstreams(configured: &[Upstream], own_ip: IpAddr) -> Vec<Upstream> {
    let mut upstreams = configured.to_vec();
    if !configured.iter().any(Upstream::is_default) {
        let defaults = skiff_dns::host_upstreams(Some(own_ip));
        let split = skiff_dns::split_upstreams(defaults.first().copied(), own_ip);

        upstreams.extend(defaults.into_iter().map(Upstream::from));
        upstreams.extend(split.into_iter().filter(|found| !configured.iter().any(|given| given.covers(found))));
    }
    upstreams
}

async fn open(ip: IpAddr, sockets: &Sockets) -> io::Result<(UdpSocket, TcpListener)> {
    let [standard, fallback] = [DNS_PORT, FALLBACK_PORT].map(|port| SocketAddr::new(ip, port));
    let claim = |address| sockets.claim(SockType::Datagram, address).zip(sockets.claim(SockType::Stream, address));
    if let Some((udp, tcp)) = claim(standard).or_else(|| claim(fallback)) {
        return Ok((udp.into(), tcp.into()));
    }

    for _ in 0..BIND_ATTEMPTS {
        match bind(standard) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            bound => return bound,
        }
        tokio::time::sleep(BIND_RETRY_DELAY).await;
    }
    bind(fallback)
}

fn bind(address: SocketAddr) -> io::Result<(UdpSocket, TcpListener)> {
    Ok((UdpSocket::bind(address)?, TcpListener::bind(address)?))
}
