//! WireGuard where the kernel has none: one thread between a TUN device and a UDP socket.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, UdpSocket};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::net::UnixStream;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::socket::{setsockopt, sockopt};
use skiff_netlink::wireguard::{Key, Remote};

use super::DEVICE;
use super::sessions::Sessions;

const TICK_MS: u16 = 500;
/// So many packets go one way before the other has its turn.
const BATCH: usize = 64;
const PACKET_BYTES_MAX: usize = 1 << 16;
/// What comes at a gigabit while the thread waits 30 ms for a processor.
const SOCKET_BYTES: usize = 4 << 20;

pub enum Order {
    Key(Key),
    Peers(BTreeMap<Key, Remote>),
}

/// The thread, which ends with this.
#[derive(Debug)]
pub struct Userspace {
    orders: mpsc::SyncSender<Order>,
    bell: UnixStream,
    thread: Option<JoinHandle<()>>,
}

impl Userspace {
    pub fn start(at: SocketAddr) -> Result<Userspace> {
        let tun = open_tun().context(
            "this kernel has no WireGuard, and /dev/net/tun gives no device: load the module wireguard, or tun",
        )?;
        let socket = UdpSocket::bind(at).with_context(|| format!("listen at {at} (UDP)"))?;
        socket.set_nonblocking(true)?;
        setsockopt(&socket, sockopt::RcvBufForce, &SOCKET_BYTES)?;
        setsockopt(&socket, sockopt::SndBufForce, &SOCKET_BYTES)?;
        let ((orders, ordered), (bell, rung)) = (mpsc::sync_channel(1), UnixStream::pair()?);
        let thread = std::thread::Builder::new().name("wireguard".into()).spawn(move || {
            let mut sessions = Sessions::default();
            // A panic costs one packet.
            while catch_unwind(AssertUnwindSafe(|| carry(&tun, &socket, &rung, &ordered, &mut sessions))).is_err() {}
        })?;
        Ok(Userspace { orders, bell, thread: Some(thread) })
    }

    pub fn order(&mut self, order: Order) -> Result<()> {
        self.orders.send(order).ok().context("nothing is encrypted or sent any more: start the agent again")?;
        Ok(self.bell.write_all(&[0])?)
    }
}

impl Drop for Userspace {
    fn drop(&mut self) {
        let _ = self.bell.shutdown(Shutdown::Both);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

fn carry(
    mut tun: &File,
    socket: &UdpSocket,
    mut bell: &UnixStream,
    orders: &mpsc::Receiver<Order>,
    sessions: &mut Sessions,
) {
    let (mut packet, mut room) = (vec![0; PACKET_BYTES_MAX], vec![0; 2 * PACKET_BYTES_MAX]);
    let mut ticked = Instant::now();
    loop {
        let mut all = [bell.as_fd(), tun.as_fd(), socket.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
        let _ = poll(&mut all, TICK_MS);
        if all[0].any() == Some(true) && matches!(bell.read(&mut packet), Ok(0)) {
            return;
        }
        orders.try_iter().for_each(|order| match order {
            Order::Key(private) => sessions.set_key(private),
            Order::Peers(remotes) => sessions.set_peers(remotes),
        });
        if ticked.elapsed() >= Duration::from_millis(TICK_MS.into()) {
            ticked = Instant::now();
            sessions.tick(socket, &mut room);
        }
        for _ in 0..BATCH {
            match tun.read(&mut packet) {
                Ok(length) => sessions.seal(socket, &packet[..length], &mut room),
                // The device was deleted. The repair loop starts another thread with a new one.
                Err(error) if error.raw_os_error() == Some(libc::EBADFD) => return,
                Err(_) => break,
            };
        }
        for _ in 0..BATCH {
            let Ok((length, from)) = socket.recv_from(&mut packet) else { break };
            if let Some(length) = sessions.unseal(socket, from, &packet[..length], &mut room) {
                let _ = tun.write_all(&room[..length]);
            }
        }
    }
}

/// The device outlives this process, and its routes with it: connections wait for the next, and find no other way.
fn open_tun() -> io::Result<File> {
    let tun = File::options().read(true).write(true).custom_flags(libc::O_NONBLOCK).open("/dev/net/tun")?;
    let mut request = [0u8; size_of::<libc::ifreq>()];
    request[..DEVICE.len()].copy_from_slice(DEVICE.as_bytes());
    request[libc::IFNAMSIZ..][..2].copy_from_slice(&((libc::IFF_TUN | libc::IFF_NO_PI) as u16).to_ne_bytes());
    // SAFETY: the kernel reads and writes one struct ifreq, a name and then flags, which is this long.
    nix::Error::result(unsafe { libc::ioctl(tun.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) })?;
    // SAFETY: the argument is a number.
    nix::Error::result(unsafe { libc::ioctl(tun.as_raw_fd(), libc::TUNSETPERSIST, 1usize) })?;
    Ok(tun)
}
