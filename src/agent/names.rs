//! Cluster DNS on this node.

use anyhow::Context as _;
use skiff_dns::{Server, Upstream, Zone};
use skiff_proto::fleet::Welcome;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tokio::sync::watch;

/// The running server, and where new zones go. Cheap to clone.
#[derive(Clone)]
pub struct Names {
    /// The zone without any service.
    pub empty: Zone,
    zone: Arc<watch::Sender<Arc<Zone>>>,
    pub server: Arc<Server>,
}

/// Answers at the cluster DNS address, which the network has put on this node's loopback.
pub async fn start(welcome: &Welcome, given: &[Upstream]) -> anyhow::Result<Names> {
    let address: IpAddr = welcome.cluster_dns.parse().context("the cluster DNS address from the server")?;
    let empty = Zone::new(&welcome.cluster_domain, Some(address));
    let (zone, follower) = watch::channel(Arc::new(empty.clone()));
    let listen = vec![SocketAddr::new(address, 53)];
    let mut upstreams = given.to_vec();
    if !given.iter().any(Upstream::is_general) {
        upstreams.extend(skiff_dns::host_upstreams(Some(address)).into_iter().map(Upstream::from));
    }
    let server = Server::start(listen, upstreams, follower).await?;
    Ok(Names { empty, zone: Arc::new(zone), server: Arc::new(server) })
}

impl Names {
    /// From now on this is what the cluster's names mean.
    pub fn publish(&self, zone: &Zone) {
        self.zone.send_replace(Arc::new(zone.clone()));
    }
}
