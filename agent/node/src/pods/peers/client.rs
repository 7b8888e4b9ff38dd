//! Client for peer-to-peer image layer sharing, which queries several nodes at once to find one that has a layer. The
//! first to respond is likely near and idle. There is no central index.

use super::{HANDSHAKE_TIMEOUT, YES, ticket};
use crate::link::Link;
use crate::link::faulty::is_faulty;
use anyhow::ensure;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use k8s_openapi::api::core::v1::Node;
use parking_lot::{Mutex, MutexGuard};
use skiff_runtime::image::{LayerOffer, Peers};
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::error::Elapsed;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// In a large cluster, this many peers suffice to find a common layer, and a rare one puts little load on its origin.
const PEERS_QUERIED_MAX: usize = 32;
/// A slower peer is no better than the origin.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
/// How long to skip a peer that timed out, and one that failed to deliver.
const TIMEOUT_BACKOFF: Duration = Duration::from_secs(30);
const FAILURE_BACKOFF: Duration = Duration::from_secs(600);

/// Fetches layers from other nodes.
pub struct LayerClient {
    link: Link,
    node: String,
    port: u16,
    /// Accepts any certificate, because content is verified by its digest.
    tls: TlsConnector,
    key_hash: String,
    /// The end of each skipped node's backoff.
    backoffs: Mutex<HashMap<String, Instant>>,
}

impl LayerClient {
    pub fn new(link: &Link, node: &str, port: u16) -> anyhow::Result<LayerClient> {
        let (_, node_cert) = link.identity();
        let mut tls = skiff_identity::insecure_client(Some(node_cert))?;
        // All peers use one server name, but they do not share TLS sessions.
        tls.resumption = rustls::client::Resumption::disabled();
        let (_, request) = skiff_identity::request(Some(&node_cert.pair().key))?;
        let tls = Arc::new(tls).into();
        let key_hash = skiff_identity::request_key_hash(&request)?;
        Ok(LayerClient { link: link.clone(), node: node.to_owned(), port, tls, key_hash, backoffs: Mutex::default() })
    }

    fn backoffs(&self) -> MutexGuard<'_, HashMap<String, Instant>> {
        self.backoffs.lock()
    }

    fn pick_peers(&self) -> Vec<(String, IpAddr)> {
        let tables = self.link.tables().borrow().clone();
        let mut backoffs = self.backoffs();
        backoffs.retain(|_, until| *until > Instant::now());

        let working = tables.nodes.values().filter(|node| !is_faulty(node));
        let mut peers: Vec<_> = working.filter_map(|node| name_and_address(node)).collect();
        peers.retain(|(name, _)| *name != self.node && !backoffs.contains_key(name));
        peers.sort_by_cached_key(|_| rand::random::<u32>());
        peers.truncate(PEERS_QUERIED_MAX);
        peers
    }

    async fn query(&self, address: IpAddr, layer: &str) -> anyhow::Result<TlsStream<TcpStream>> {
        let tcp = timeout(CONNECT_TIMEOUT, TcpStream::connect((address, self.port))).await??;
        tcp.set_nodelay(true)?;
        let handshake = async {
            let mut stream = self.tls.connect(skiff_identity::server_name(), tcp).await?;
            stream.write_all(&ticket(layer, &self.key_hash)).await?;
            stream.flush().await?;
            ensure!(stream.read_u8().await? == YES, "the peer uses another protocol");
            Ok(stream)
        };
        timeout(HANDSHAKE_TIMEOUT, handshake).await?
    }

    async fn find(&self, layer: &str) -> Option<LayerOffer> {
        let mut responses = FuturesUnordered::new();
        for (peer, address) in self.pick_peers() {
            responses.push(async move { (peer, self.query(address, layer).await) });
        }

        while let Some((peer, response)) = responses.next().await {
            match response {
                Ok(mut stream) => {
                    if stream.write_u8(YES).await.is_ok() && stream.flush().await.is_ok() {
                        return Some(LayerOffer { peer, tar: Box::new(stream) });
                    }
                }
                Err(error) if error.is::<Elapsed>() => {
                    tracing::info!(peer, port = self.port, "layer request to a node timed out");
                    self.backoffs().entry(peer).or_insert(Instant::now() + TIMEOUT_BACKOFF);
                }
                Err(error) => tracing::debug!(peer, "node did not offer the layer: {error}"),
            }
        }
        None
    }
}

impl Peers for LayerClient {
    fn offer<'a>(&'a self, layer: &'a str) -> BoxFuture<'a, Option<LayerOffer>> {
        Box::pin(self.find(layer))
    }

    fn failed(&self, peer: &str, reason: &str) {
        tracing::warn!(
            peer,
            "a node did not deliver the layer that it offered, and is skipped for {} s: {reason}",
            FAILURE_BACKOFF.as_secs()
        );
        self.backoffs().insert(peer.to_owned(), Instant::now() + FAILURE_BACKOFF);
    }
}

fn name_and_address(node: &Node) -> Option<(String, IpAddr)> {
    let internal_ip = node.status.as_ref()?.addresses.as_ref()?.iter().find(|address| address.type_ == "InternalIP")?;
    Some((node.metadata.name.clone()?, internal_ip.address.parse().ok()?))
}
