//! Checks for the leader whether another node's agent responds.
//!
//! The probe is a TLS handshake with the agent's layer port or kubelet API. A ping would not do: the kernel responds to
//! it when the agent is dead, and so does another machine that has taken over the address.

use super::Link;
use anyhow::{Context as _, ensure};
use futures_util::future::select_ok;
use k8s_openapi::api::core::v1::Node;
use skiff_failover::fencing::annotation;
use skiff_network::inner_address;
use skiff_proto::tunnels::TUNNELS;
use skiff_types::keys::NODE_KEY_HASH;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

impl Link {
    /// Enables probing. `ports` are this agent's TLS ports, which the other nodes use too; 0 is a disabled one.
    pub fn enable_probes(&self, ports: [u16; 2]) {
        self.inner.probe_ports.get_or_init(|| ports.into_iter().filter(|port| *port != 0).collect());
    }

    pub(super) fn probe_ports(&self) -> &[u16] {
        self.inner.probe_ports.get().map_or(&[], Vec::as_slice)
    }

    /// Succeeds if the holder of the node's key completes a handshake.
    pub(super) async fn probe(&self, name: &str) -> anyhow::Result<()> {
        let node = self.node(name)?;
        let mut addresses = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
        let internal = addresses.find(|address| address.type_ == "InternalIP").context("the node has no address")?;
        let mut ips = vec![internal.address.parse()?];

        // Behind NAT, only its tunnels reach the node.
        let pod_cidr = node.spec.as_ref().and_then(|spec| spec.pod_cidr.as_ref()?.parse().ok());
        ips.extend(pod_cidr.filter(|_| annotation(&node, TUNNELS).is_some()).map(inner_address));

        self.probe_at(name, &ips).await
    }

    fn node(&self, name: &str) -> anyhow::Result<Arc<Node>> {
        self.inner.tables.borrow().nodes.get(&(String::new(), name.to_owned())).cloned().context("the node is unknown")
    }

    /// Like [`Link::probe`], at any of these addresses.
    pub async fn probe_at(&self, name: &str, ips: &[IpAddr]) -> anyhow::Result<()> {
        let node = self.node(name)?;
        let key_hash = annotation(&node, NODE_KEY_HASH).context("the node has no key")?;

        let addresses = ips.iter().flat_map(|ip| self.probe_ports().iter().map(|port| SocketAddr::new(*ip, *port)));
        let handshakes: Vec<_> = addresses.map(|address| Box::pin(handshake(address, key_hash))).collect();
        ensure!(!handshakes.is_empty(), "the layer port and the kubelet API are disabled");
        tokio::time::timeout(PROBE_TIMEOUT, select_ok(handshakes)).await??;
        Ok(())
    }
}

async fn handshake(address: SocketAddr, key_hash: &str) -> anyhow::Result<()> {
    let tcp = TcpStream::connect(address).await?;
    // The key is compared below, in place of a certificate chain.
    let connector = TlsConnector::from(Arc::new(skiff_identity::insecure_client(None)?));
    let stream = connector.connect(skiff_identity::server_name(), tcp).await?;

    let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    let presented = certificate.and_then(|der| skiff_identity::certificate_key_hash(der));
    ensure!(presented.as_deref() == Some(key_hash), "another machine responds at {address}");
    Ok(())
}
