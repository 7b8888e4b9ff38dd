//! Datagrams, many for one system call: a repeated question costs less to answer than to fetch from the kernel by itself.

use std::io::{self, ErrorKind, IoSlice, IoSliceMut};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;

use nix::libc;
use nix::sys::socket::{MsgFlags, MultiHeaders, SockaddrLike, SockaddrStorage, recvmmsg};
use tokio::io::Interest;
use tokio::net::UdpSocket;

/// Taken at once, if so many wait. The first one's answer waits for all of them.
const AT_ONCE: usize = 16;
const BYTES_MAX: usize = 4096;

/// Where datagrams arrive.
pub struct Inbox {
    buffers: Vec<[u8; BYTES_MAX]>,
}

impl Default for Inbox {
    fn default() -> Inbox {
        Inbox { buffers: vec![[0; BYTES_MAX]; AT_ONCE] }
    }
}

impl Inbox {
    /// Waits for a datagram, and gives it with those that came behind it, each with its sender.
    pub async fn receive(&mut self, socket: &UdpSocket) -> io::Result<impl Iterator<Item = (&[u8], SocketAddr)>> {
        let take = || {
            let mut headers = MultiHeaders::<SockaddrStorage>::preallocate(AT_ONCE, None);
            let mut slices: Vec<_> = self.buffers.iter_mut().map(|buffer| [IoSliceMut::new(buffer)]).collect();
            let came = recvmmsg(socket.as_raw_fd(), &mut headers, &mut slices, MsgFlags::empty(), None)?;
            Ok(came.map(|one| (one.bytes, one.address.as_ref().and_then(address))).collect::<Vec<_>>())
        };
        let came = socket.async_io(Interest::READABLE, take).await?;
        Ok(self.buffers.iter().zip(came).filter_map(|(buffer, (length, from))| Some((buffer.get(..length)?, from?))))
    }
}

fn address(of: &SockaddrStorage) -> Option<SocketAddr> {
    of.as_sockaddr_in().map(|v4| (*v4).into()).or(of.as_sockaddr_in6().map(|v6| (*v6).into()))
}

/// Sends each to its address. One that the kernel refuses is lost alone: its client is gone, or asks again.
pub async fn send(socket: &UdpSocket, mut all: &[(Vec<u8>, SocketAddr)]) {
    while !all.is_empty() {
        let done = match socket.async_io(Interest::WRITABLE, || send_some(socket, all)).await {
            Ok(sent) => sent,
            Err(error) if error.kind() == ErrorKind::Interrupted => 0,
            Err(_) => 1,
        };
        all = &all[done..];
    }
}

/// How many of the first the kernel took; an error is the first one's. Not by nix, which reads memory that nobody wrote when it counts them.
fn send_some(socket: &UdpSocket, all: &[(Vec<u8>, SocketAddr)]) -> io::Result<usize> {
    let parts: Vec<_> = all.iter().map(|(bytes, to)| (IoSlice::new(bytes), SockaddrStorage::from(*to))).collect();
    let header = |(bytes, to): &(IoSlice<'_>, SockaddrStorage)| {
        // SAFETY: it consists of numbers and pointers, for which zero means none.
        let mut header: libc::mmsghdr = unsafe { std::mem::zeroed() };
        (header.msg_hdr.msg_name, header.msg_hdr.msg_namelen) = (to.as_ptr().cast_mut().cast(), to.len());
        (header.msg_hdr.msg_iov, header.msg_hdr.msg_iovlen) = (std::ptr::from_ref(bytes).cast_mut().cast(), 1);
        header
    };
    let mut headers: Vec<_> = parts.iter().map(header).collect();
    // SAFETY: the headers point into `parts`, which outlives the call and is only read; an IoSlice is laid out as an iovec.
    let sent = unsafe { libc::sendmmsg(socket.as_raw_fd(), headers.as_mut_ptr(), headers.len() as u32, 0) };
    usize::try_from(sent).map_err(|_| io::Error::last_os_error())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_arrives_whole_and_one_that_is_refused_takes_no_other_along() {
        for loopback in ["127.0.0.1:0", "[::1]:0"] {
            let (one, other) = (UdpSocket::bind(loopback).await.unwrap(), UdpSocket::bind(loopback).await.unwrap());
            let (from, to) = (one.local_addr().unwrap(), other.local_addr().unwrap());
            let good: Vec<_> = (0..3 * AT_ONCE).map(|n| (vec![n as u8; n], to)).collect();
            let mut all = good.clone();
            // Port 0 is nobody's.
            [0, 7].into_iter().for_each(|at| all.insert(at, (vec![1], SocketAddr::new(to.ip(), 0))));
            send(&one, &all).await;
            let (mut inbox, mut came) = (Inbox::default(), Vec::new());
            while came.len() < good.len() {
                came.extend(inbox.receive(&other).await.unwrap().map(|(bytes, by)| (bytes.to_vec(), by)));
            }
            assert_eq!(came, good.into_iter().map(|(bytes, _)| (bytes, from)).collect::<Vec<_>>());
        }
    }
}
