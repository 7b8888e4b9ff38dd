//! Finds a node that has a layer: some are asked at once, and the first to say so is near and not busy. Nobody keeps a list of who has what.

use super::{AGREED_WITHIN, YES, ticket};
use crate::link::Link;
use anyhow::ensure;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use k8s_openapi::api::core::v1::Node;
use skiff_runtime::image::{Offer, Peers};
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::error::Elapsed;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// In a large cluster, what many nodes have is found among so many; what few have is no load on its source.
const ASKED_MAX: usize = 32;
/// Who is further away is no better than the source.
const CONNECTED_WITHIN: Duration = Duration::from_millis(300);
/// How long a node is left out that did not answer, and one that did not keep its word.
const SILENT_FOR: Duration = Duration::from_secs(30);
const FAILED_FOR: Duration = Duration::from_secs(600);

/// The other nodes.
pub struct Neighbours {
    link: Link,
    node: String,
    port: u16,
    /// Takes any certificate: what comes is judged by its digest, not by who sent it.
    tls: TlsConnector,
    key_hash: String,
    /// Until when, by node.
    left_out: Mutex<HashMap<String, Instant>>,
}

impl Neighbours {
    pub fn new(link: &Link, node: &str, port: u16) -> anyhow::Result<Neighbours> {
        let (_, own) = link.identity();
        let mut tls = skiff_identity::client_of_anyone(Some(own))?;
        // All of them are dialled by one name, and none knows another's sessions.
        tls.resumption = rustls::client::Resumption::disabled();
        let (_, request) = skiff_identity::request(Some(&own.pair().key))?;
        let (tls, key_hash) = (Arc::new(tls).into(), skiff_identity::request_key_hash(&request)?);
        Ok(Neighbours { link: link.clone(), node: node.to_owned(), port, tls, key_hash, left_out: Mutex::default() })
    }

    fn left_out(&self) -> MutexGuard<'_, HashMap<String, Instant>> {
        self.left_out.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn some(&self) -> Vec<(String, IpAddr)> {
        let (tables, mut left_out) = (self.link.tables().borrow().clone(), self.left_out());
        left_out.retain(|_, until| *until > Instant::now());
        let mut all: Vec<_> = tables.nodes.values().filter_map(|node| place(node)).collect();
        all.retain(|(name, _)| *name != self.node && !left_out.contains_key(name));
        all.sort_by_cached_key(|_| rand::random::<u32>());
        all.truncate(ASKED_MAX);
        all
    }

    async fn ask(&self, address: IpAddr, layer: &str) -> anyhow::Result<TlsStream<TcpStream>> {
        let tcp = timeout(CONNECTED_WITHIN, TcpStream::connect((address, self.port))).await??;
        tcp.set_nodelay(true)?;
        let agreed = async {
            let mut stream = self.tls.connect(skiff_identity::server_name(), tcp).await?;
            stream.write_all(&ticket(layer, &self.key_hash)).await?;
            stream.flush().await?;
            ensure!(stream.read_u8().await? == YES, "it speaks another protocol");
            Ok(stream)
        };
        timeout(AGREED_WITHIN, agreed).await?
    }

    async fn find(&self, layer: &str) -> Option<Offer> {
        let mut answers = FuturesUnordered::new();
        for (peer, address) in self.some() {
            answers.push(async move { (peer, self.ask(address, layer).await) });
        }
        while let Some((peer, answer)) = answers.next().await {
            match answer {
                Ok(mut stream) => {
                    if stream.write_u8(YES).await.is_ok() && stream.flush().await.is_ok() {
                        return Some(Offer { peer, tar: Box::new(stream) });
                    }
                }
                Err(error) if error.is::<Elapsed>() => {
                    tracing::info!(peer, port = self.port, "a node does not answer when it is asked for layers");
                    self.left_out().entry(peer).or_insert(Instant::now() + SILENT_FOR);
                }
                Err(error) => tracing::debug!(peer, "a node offers no layer: {error}"),
            }
        }
        None
    }
}

impl Peers for Neighbours {
    fn offer<'a>(&'a self, layer: &'a str) -> BoxFuture<'a, Option<Offer>> {
        Box::pin(self.find(layer))
    }

    fn failed(&self, peer: &str, why: &str) {
        tracing::warn!(
            peer,
            "a node did not deliver the layer that it offered, and is skipped for {} s: {why}",
            FAILED_FOR.as_secs()
        );
        self.left_out().insert(peer.to_owned(), Instant::now() + FAILED_FOR);
    }
}

fn place(node: &Node) -> Option<(String, IpAddr)> {
    let inside = node.status.as_ref()?.addresses.as_ref()?.iter().find(|address| address.type_ == "InternalIP")?;
    Some((node.metadata.name.clone()?, inside.address.parse().ok()?))
}
