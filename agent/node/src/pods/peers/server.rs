//! Serves image layers to other nodes. Concurrency is limited to protect local pods; a rejected peer falls back to the
//! image's origin.

use super::{HANDSHAKE_TIMEOUT, YES, ticket};
use crate::link::Link;
use anyhow::{Context as _, ensure};
use k8s_openapi::api::core::v1::Node;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_runtime::ImageStore;
use skiff_types::keys::NODE_KEY_HASH;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

const CONNECTIONS_MAX: usize = 64;
/// Limit per source address, because pods can reach this port too.
const CONNECTIONS_PER_IP_MAX: usize = 16;
const SENDS_MAX: usize = 4;
/// Timeout for writing one chunk of a tar.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay after a failed `accept`, usually caused by file descriptor exhaustion.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

struct LayerServer {
    tls: TlsAcceptor,
    store: ImageStore,
    link: Link,
    sends: Semaphore,
}

/// Serves layer requests until the agent exits.
pub async fn serve(listener: TcpListener, tls: TlsAcceptor, store: ImageStore, link: Link) -> TaskResult {
    let server = Arc::new(LayerServer { tls, store, link, sends: Semaphore::new(SENDS_MAX) });
    let mut connections: Vec<(std::net::IpAddr, tokio::task::JoinHandle<()>)> = Vec::new();
    loop {
        let report = |error: &std::io::Error| tasks::report_item_error(&format!("accepting a connection: {error}"));
        let Ok((tcp, from)) = listener.accept().await.inspect_err(report) else {
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };

        connections.retain(|(_, task)| !task.is_finished());
        let from_same_ip = connections.iter().filter(|(source, _)| *source == from.ip()).count();
        let is_over_limit = connections.len() >= CONNECTIONS_MAX || from_same_ip >= CONNECTIONS_PER_IP_MAX;
        if server.link.is_in_drill() || is_over_limit {
            continue;
        }

        let server = server.clone();
        let task = tokio::spawn(async move {
            if let Err(error) = server.handle(tcp).await {
                tracing::debug!(%from, "layer request failed: {error:#}");
            }
        });
        connections.push((from.ip(), task));
    }
}

impl LayerServer {
    async fn handle(&self, tcp: TcpStream) -> anyhow::Result<()> {
        let handshake = async {
            let (mut stream, layer) = self.read_request(tcp).await?;
            let permit = self.sends.try_acquire()?;
            stream.write_u8(YES).await?;
            stream.flush().await?;
            stream.read_u8().await?;
            anyhow::Ok((stream, layer, permit))
        };
        let (stream, layer, _permit) = timeout(HANDSHAKE_TIMEOUT, handshake).await??;

        let store = self.store.clone();
        let mut writer = BlockingWriter(stream);
        let BlockingWriter(mut stream) =
            spawn_blocking(move || store.send_layer(&layer, &mut writer).map(|()| writer)).await??;
        Ok(timeout(WRITE_TIMEOUT, stream.shutdown()).await??)
    }

    /// Authenticates the peer as a node, reads its ticket and returns the matching local layer.
    async fn read_request(&self, tcp: TcpStream) -> anyhow::Result<(TlsStream<TcpStream>, String)> {
        tcp.set_nodelay(true)?;
        let mut stream = self.tls.accept(tcp).await?;

        let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
        let key = certificate
            .and_then(|der| skiff_identity::certificate_key_hash(der))
            .context("the peer sent no certificate")?;
        let tables = self.link.tables().borrow().clone();
        ensure!(tables.nodes.values().any(|node| key_of(node) == Some(&key)), "the peer's key belongs to no node");

        let mut received_ticket = [0; 32];
        let store = self.store.clone();
        stream.read_exact(&mut received_ticket).await?;
        let find = move || store.shared_layers().into_iter().find(|layer| ticket(layer, &key) == received_ticket);
        Ok((stream, spawn_blocking(find).await?.context("the layer is not on this node")?))
    }
}

fn key_of(node: &Node) -> Option<&String> {
    node.metadata.annotations.as_ref()?.get(NODE_KEY_HASH)
}

/// A blocking writer over a connection.
struct BlockingWriter(TlsStream<TcpStream>);

impl Write for BlockingWriter {
    fn write(&mut self, chunk: &[u8]) -> io::Result<usize> {
        Handle::current().block_on(async { timeout(WRITE_TIMEOUT, self.0.write_all(chunk)).await })??;
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
