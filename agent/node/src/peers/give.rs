//! Gives layers to the cluster's other nodes, a few at a time: pods run here too, and who is turned away has the image's source.

use super::{AGREED_WITHIN, YES, ticket};
use crate::link::Link;
use anyhow::{Context as _, ensure};
use k8s_openapi::api::core::v1::Node;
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
/// From one address: a pod reaches this port, too.
const CONNECTIONS_OF_ONE_MAX: usize = 16;
const SENDS_MAX: usize = 4;
/// How long a piece of a tar may wait for its reader.
const TAKEN_WITHIN: Duration = Duration::from_secs(10);
/// After a connection that could not be taken, for want of descriptors mostly.
const ACCEPT_AGAIN: Duration = Duration::from_millis(100);

struct Giver {
    tls: TlsAcceptor,
    store: ImageStore,
    link: Link,
    sends: Semaphore,
}

/// For as long as the agent runs.
pub async fn serve(listener: TcpListener, tls: TlsAcceptor, store: ImageStore, link: Link) {
    let giver = Arc::new(Giver { tls, store, link, sends: Semaphore::new(SENDS_MAX) });
    let mut open: Vec<(std::net::IpAddr, tokio::task::JoinHandle<()>)> = Vec::new();
    loop {
        let Ok((tcp, from)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_AGAIN).await;
            continue;
        };
        open.retain(|(_, task)| !task.is_finished());
        if open.len() >= CONNECTIONS_MAX
            || open.iter().filter(|(of, _)| *of == from.ip()).count() >= CONNECTIONS_OF_ONE_MAX
        {
            continue;
        }
        let giver = giver.clone();
        let task = tokio::spawn(async move {
            if let Err(error) = giver.answer(tcp).await {
                tracing::debug!(%from, "no layer was given: {error:#}");
            }
        });
        open.push((from.ip(), task));
    }
}

impl Giver {
    async fn answer(&self, tcp: TcpStream) -> anyhow::Result<()> {
        let agreed = async {
            let (mut stream, layer) = self.hear(tcp).await?;
            let turn = self.sends.try_acquire()?;
            stream.write_u8(YES).await?;
            stream.flush().await?;
            stream.read_u8().await?;
            anyhow::Ok((stream, layer, turn))
        };
        let (stream, layer, _turn) = timeout(AGREED_WITHIN, agreed).await??;
        let (store, mut to) = (self.store.clone(), Sender(stream));
        let Sender(mut stream) = spawn_blocking(move || store.send_layer(&layer, &mut to).map(|()| to)).await??;
        Ok(timeout(TAKEN_WITHIN, stream.shutdown()).await??)
    }

    /// The layer that is asked for, if it is here and a node asks.
    async fn hear(&self, tcp: TcpStream) -> anyhow::Result<(TlsStream<TcpStream>, String)> {
        tcp.set_nodelay(true)?;
        let mut stream = self.tls.accept(tcp).await?;
        let shown = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
        let key = shown.and_then(|der| skiff_identity::certificate_key_hash(der)).context("it shows no certificate")?;
        let tables = self.link.tables().borrow().clone();
        ensure!(tables.nodes.values().any(|node| key_of(node) == Some(&key)), "its key is no node's");
        let (mut asked, store) = ([0; 32], self.store.clone());
        stream.read_exact(&mut asked).await?;
        let find = move || store.shared_layers().into_iter().find(|layer| ticket(layer, &key) == asked);
        Ok((stream, spawn_blocking(find).await?.context("it is not here")?))
    }
}

fn key_of(node: &Node) -> Option<&String> {
    node.metadata.annotations.as_ref()?.get(NODE_KEY_HASH)
}

/// A connection, for a thread that reads files.
struct Sender(TlsStream<TcpStream>);

impl Write for Sender {
    fn write(&mut self, piece: &[u8]) -> io::Result<usize> {
        Handle::current().block_on(async { timeout(TAKEN_WITHIN, self.0.write_all(piece)).await })??;
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
