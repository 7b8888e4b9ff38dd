//! Bytes between the clients of one door and their endpoints.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use skiff_netlink::Cidr;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::relay::doors::{Door, Doors};
use crate::rules::Endpoint;

const CONNECT_MAX: Duration = Duration::from_secs(10);
/// As the kernel's `nf_conntrack_udp_timeout`.
const UDP_IDLE: Duration = Duration::from_secs(30);
/// The pause after a connection could not be accepted: descriptors may be short.
const ACCEPT_AGAIN: Duration = Duration::from_millis(50);
const DATAGRAM_BYTES_MAX: usize = 65_535;
const DATAGRAMS_WAITING_MAX: usize = 32;

/// What the task of a door knows.
pub struct Keeper {
    pub door: Door,
    pub doors: watch::Receiver<Doors>,
    /// For the flows of this door, and for those of all: they take the agent's descriptors.
    pub room: [Arc<Semaphore>; 2],
}

impl Keeper {
    fn place(&self) -> Option<[OwnedSemaphorePermit; 2]> {
        let [own, shared] = self.room.clone().map(|room| room.try_acquire_owned().ok());
        Some([own?, shared?])
    }

    /// Connections outlive it.
    pub async fn tcp(self, listener: TcpListener) {
        for turn in 0.. {
            let Ok((client, from)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_AGAIN).await;
                continue;
            };
            let to = self.doors.borrow().choose(self.door, from.ip(), turn);
            if let Some((to, place)) = to.zip(self.place()) {
                tokio::spawn(async move { drop((connection(client, to).await, place)) });
            }
        }
    }

    pub async fn udp(self, socket: UdpSocket) {
        let mut flows: HashMap<SocketAddr, (Endpoint, mpsc::Sender<Vec<u8>>)> = HashMap::new();
        let (socket, mut tasks, mut buffer, mut turn) =
            (Arc::new(socket), JoinSet::new(), vec![0; DATAGRAM_BYTES_MAX], 0);
        loop {
            let Ok((length, from)) = socket.recv_from(&mut buffer).await else { continue };
            if std::iter::from_fn(|| tasks.try_join_next()).count() > 0 {
                flows.retain(|_, (_, waiting)| !waiting.is_closed());
            }
            let doors = self.doors.borrow();
            if !flows.get(&from).is_some_and(|(to, _)| doors.leads(self.door, from.ip(), *to)) {
                turn += 1;
                let to = doors.choose(self.door, from.ip(), turn);
                let Some((to, place)) = to.zip(self.place()) else { continue };
                let ((waiting, datagrams), socket) = (mpsc::channel(DATAGRAMS_WAITING_MAX), socket.clone());
                tasks.spawn(async move { drop((flow(&socket, from, datagrams, to).await, place)) });
                flows.insert(from, (to, waiting));
            }
            let _ = flows[&from].1.try_send(buffer[..length].to_vec());
        }
    }
}

async fn connection(mut client: TcpStream, to: Endpoint) -> io::Result<()> {
    let carry = async {
        let mut server = timeout(CONNECT_MAX, TcpStream::connect((to.ip, to.port))).await??;
        for side in [&client, &server] {
            side.set_nodelay(true)?;
            // Pods vanish without a word.
            setsockopt(side, sockopt::KeepAlive, &true)?;
        }
        tokio::io::copy_bidirectional(&mut client, &mut server).await
    };
    if carry.await.is_err() {
        // By a reset: an orderly end would say that the answer was whole.
        setsockopt(&client, sockopt::Linger, &libc::linger { l_onoff: 1, l_linger: 0 })?;
    }
    Ok(())
}

async fn flow(
    door: &UdpSocket,
    client: SocketAddr,
    mut datagrams: mpsc::Receiver<Vec<u8>>,
    to: Endpoint,
) -> io::Result<()> {
    let server = UdpSocket::bind((Cidr::around(to.ip, 0).base(), 0)).await?;
    server.connect((to.ip, to.port)).await?;
    let mut answer = Vec::with_capacity(DATAGRAM_BYTES_MAX);
    loop {
        answer.clear();
        tokio::select! {
            sent = timeout(UDP_IDLE, datagrams.recv()) => match sent {
                Ok(Some(bytes)) => server.send(&bytes).await?,
                _ => return Ok(()),
            },
            length = server.recv_buf(&mut answer) => door.send_to(&answer[..length?], client).await?,
        };
    }
}
