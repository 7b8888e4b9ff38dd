//! TCP proxy from 127.0.0.1:PORT on the host to any live API server of a local cluster.

use crate::plan::API_PORT;
use parking_lot::Mutex;
use skiff_netlink::netns;
use std::collections::BTreeMap;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

/// A live server on this machine accepts within microseconds.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// The kernel accepts connections even for a stopped process. A server that does not respond within this time is
/// skipped if another is available.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Limit on client data buffered until a server responds. A TLS ClientHello is far smaller.
const HELLO_BYTES_MAX: usize = 64 << 10;

/// Running servers that are not partitioned, by name.
pub type LiveServers = BTreeMap<String, Ipv4Addr>;

/// Accepts connections until the task is dropped. A connection is closed when its server is no longer live, so that the
/// client reconnects immediately instead of timing out.
pub async fn serve(listener: TcpListener, switch: Arc<File>, live: watch::Receiver<LiveServers>) {
    let last_server = Arc::new(Mutex::new(String::new()));
    loop {
        let client = accept(&listener).await;
        tokio::spawn(proxy_connection(client, switch.clone(), live.clone(), last_server.clone()));
    }
}

/// Waits for the next connection, and retries after errors.
pub async fn accept(listener: &TcpListener) -> TcpStream {
    loop {
        match listener.accept().await {
            Ok((client, _)) => return client,
            Err(error) => {
                // Probably out of file descriptors. Wait for some connections to close.
                tracing::warn!(%error, "failed to accept a connection");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

/// Proxies one connection. `last_server` is the server that last responded, and is tried first.
async fn proxy_connection(
    mut client: TcpStream,
    switch: Arc<File>,
    mut live: watch::Receiver<LiveServers>,
    last_server: Arc<Mutex<String>>,
) {
    let mut candidates: Vec<_> = live.borrow_and_update().clone().into_iter().collect();
    {
        let last = last_server.lock();
        candidates.sort_by_key(|(name, _)| *name != *last);
    }

    let _ = client.set_nodelay(true);
    let mut hello = Vec::new();
    let count = candidates.len();
    for (index, (name, address)) in candidates.into_iter().enumerate() {
        let Ok(mut server) = dial(&switch, (address, API_PORT).into()).await else { continue };
        let _ = server.set_nodelay(true);

        let server_left = async {
            while live.borrow_and_update().contains_key(&name) {
                if live.changed().await.is_err() {
                    return;
                }
            }
        };
        let is_last = index + 1 == count;
        tokio::pin!(server_left);

        let outcome = tokio::select! {
            outcome = first_exchange(&mut client, &mut server, &mut hello, is_last) => outcome,
            () = &mut server_left => FirstExchange::NoResponse,
        };
        match outcome {
            FirstExchange::NoResponse => continue,
            FirstExchange::ClientLeft => return,
            FirstExchange::Responded => {}
        }

        last_server.lock().clone_from(&name);
        tokio::select! {
            _ = tokio::io::copy_bidirectional(&mut client, &mut server) => {}
            () = server_left => {}
        }
        return;
    }
}

/// The outcome of the first exchange with a server.
enum FirstExchange {
    /// The server responded, and the client received the data.
    Responded,
    /// The server closed the connection or timed out. Nothing was sent to the client.
    NoResponse,
    ClientLeft,
}

/// Forwards client data until the server responds. The data is also buffered in `hello`, so that it can be replayed to
/// the next server.
async fn first_exchange(
    client: &mut TcpStream,
    server: &mut TcpStream,
    hello: &mut Vec<u8>,
    is_last: bool,
) -> FirstExchange {
    let mut from_client = [0; 4096];
    let mut from_server = [0; 4096];
    let deadline_for = |hello: &[u8]| (!is_last && !hello.is_empty()).then(|| Instant::now() + RESPONSE_TIMEOUT);

    if server.write_all(hello).await.is_err() {
        return FirstExchange::NoResponse;
    }
    let mut deadline = deadline_for(hello);

    loop {
        tokio::select! {
            read = server.read(&mut from_server) => match read {
                Ok(count) if count > 0 => return match client.write_all(&from_server[..count]).await {
                    Ok(()) => FirstExchange::Responded,
                    Err(_) => FirstExchange::ClientLeft,
                },
                _ => return FirstExchange::NoResponse,
            },
            read = client.read(&mut from_client), if hello.len() < HELLO_BYTES_MAX => match read {
                Ok(count) if count > 0 => {
                    hello.extend_from_slice(&from_client[..count]);
                    if server.write_all(&from_client[..count]).await.is_err() {
                        return FirstExchange::NoResponse;
                    }
                    deadline = deadline.or_else(|| deadline_for(hello));
                }
                _ => return FirstExchange::ClientLeft,
            },
            () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => return FirstExchange::NoResponse,
        }
    }
}

/// Connects to a node from the switch's network namespace.
pub async fn dial(switch: &Arc<File>, address: SocketAddr) -> std::io::Result<TcpStream> {
    let switch = switch.clone();
    // A socket remains in the network namespace in which it was created.
    let created = tokio::task::spawn_blocking(move || netns::inside_file(&switch, TcpSocket::new_v4)).await;
    let socket = created.map_err(std::io::Error::other)?.map_err(std::io::Error::other)??;
    timeout(CONNECT_TIMEOUT, socket.connect(address)).await?
}
