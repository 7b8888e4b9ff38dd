//! User-space WireGuard for kernels without the module: one thread between a TUN device and a UDP socket.

use super::DEVICE;
use super::sessions::Sessions;
use anyhow::{Context as _, Result};
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::socket::{setsockopt, sockopt};
use skiff_netlink::wireguard::{Key, PeerStatus, Remote};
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

const TICK_MS: u16 = 500;
/// Packets processed in one direction before switching to the other.
const BATCH: usize = 64;
const PACKET_BYTES_MAX: usize = 1 << 16;
/// Absorbs 30 ms of scheduling delay at 1 Gbit/s.
const SOCKET_BYTES: usize = 4 << 20;
const STOPPED: &str = "the WireGuard thread has stopped: restart the agent";

pub enum Command {
    Key(Key),
    Peers(BTreeMap<Key, Remote>),
    Endpoint(Key, SocketAddr),
    EndSession(Key),
    Statuses(mpsc::Sender<BTreeMap<Key, PeerStatus>>),
}

/// Handle to the thread, which stops on drop.
#[derive(Debug)]
pub struct Userspace {
    commands: mpsc::SyncSender<Command>,
    wakeup: UnixStream,
    thread: Option<JoinHandle<()>>,
}

impl Userspace {
    pub fn start(address: SocketAddr) -> Result<Userspace> {
        let tun = open_tun().context(
            "this kernel has no WireGuard and /dev/net/tun is unavailable: load the wireguard or tun module",
        )?;
        let socket = UdpSocket::bind(address).with_context(|| format!("listen at {address} (UDP)"))?;
        socket.set_nonblocking(true)?;
        setsockopt(&socket, sockopt::RcvBufForce, &SOCKET_BYTES)?;
        setsockopt(&socket, sockopt::SndBufForce, &SOCKET_BYTES)?;

        let (commands, command_rx) = mpsc::sync_channel(1);
        let (wakeup, wakeup_rx) = UnixStream::pair()?;
        let thread = std::thread::Builder::new().name("wireguard".into()).spawn(move || {
            let mut sessions = Sessions::default();
            // A panic costs one packet.
            while catch_unwind(AssertUnwindSafe(|| run_loop(&tun, &socket, &wakeup_rx, &command_rx, &mut sessions)))
                .is_err()
            {}
        })?;
        Ok(Userspace { commands, wakeup, thread: Some(thread) })
    }

    pub fn send_command(&mut self, command: Command) -> Result<()> {
        self.commands.send(command).ok().context(STOPPED)?;
        Ok(self.wakeup.write_all(&[0])?)
    }

    pub fn statuses(&mut self) -> Result<BTreeMap<Key, PeerStatus>> {
        let (sender, response) = mpsc::channel();
        self.send_command(Command::Statuses(sender))?;
        response.recv().context(STOPPED)
    }
}

impl Drop for Userspace {
    fn drop(&mut self) {
        let _ = self.wakeup.shutdown(Shutdown::Both);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

fn run_loop(
    mut tun: &File,
    socket: &UdpSocket,
    mut wakeup: &UnixStream,
    commands: &mpsc::Receiver<Command>,
    sessions: &mut Sessions,
) {
    let mut packet = vec![0; PACKET_BYTES_MAX];
    let mut buffer = vec![0; 2 * PACKET_BYTES_MAX];
    let mut last_tick = Instant::now();
    loop {
        let mut poll_fds = [wakeup.as_fd(), tun.as_fd(), socket.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
        let _ = poll(&mut poll_fds, TICK_MS);
        if poll_fds[0].any() == Some(true) && matches!(wakeup.read(&mut packet), Ok(0)) {
            return;
        }

        commands.try_iter().for_each(|command| match command {
            Command::Key(private) => sessions.set_key(private),
            Command::Peers(remotes) => sessions.set_peers(remotes),
            Command::Endpoint(key, endpoint) => sessions.set_endpoint(key, endpoint),
            Command::EndSession(key) => sessions.end_session(key),
            // The requester is blocked on this channel, so it cannot have closed.
            Command::Statuses(requester) => drop(requester.send(sessions.statuses())),
        });
        if last_tick.elapsed() >= Duration::from_millis(TICK_MS.into()) {
            last_tick = Instant::now();
            sessions.tick(socket, &mut buffer);
        }

        for _ in 0..BATCH {
            match tun.read(&mut packet) {
                Ok(length) => sessions.encrypt(socket, &packet[..length], &mut buffer),
                // The device was deleted. The repair loop starts another thread with a new one.
                Err(error) if error.raw_os_error() == Some(libc::EBADFD) => return,
                Err(_) => break,
            };
        }

        for _ in 0..BATCH {
            let Ok((length, from)) = socket.recv_from(&mut packet) else { break };
            if let Some(length) = sessions.decrypt(socket, from, &packet[..length], &mut buffer) {
                let _ = tun.write_all(&buffer[..length]);
            }
        }
    }
}

/// The device and its routes outlive this process, so connections wait for the next one and never take an unencrypted
/// route.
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
