//! Batched UDP I/O with `recvmmsg` and `sendmmsg`. A cached response costs less than one system call per datagram.

use nix::libc;
use nix::sys::socket::{MsgFlags, MultiHeaders, SockaddrLike, SockaddrStorage, recvmmsg};
use std::io::{self, ErrorKind, IoSlice, IoSliceMut};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use tokio::io::Interest;
use tokio::net::UdpSocket;

/// Maximum batch size. The first response waits for the entire batch.
const BATCH_SIZE: usize = 16;
const BYTES_MAX: usize = 4096;

/// Receive buffers for one batch.
pub struct RecvBatch {
    buffers: Vec<[u8; BYTES_MAX]>,
}

impl Default for RecvBatch {
    fn default() -> RecvBatch {
        RecvBatch { buffers: vec![[0; BYTES_MAX]; BATCH_SIZE] }
    }
}

impl RecvBatch {
    /// Waits for at least one datagram, and returns the batch with the sender addresses.
    pub async fn receive(&mut self, socket: &UdpSocket) -> io::Result<impl Iterator<Item = (&[u8], SocketAddr)>> {
        let receive_batch = || {
            let mut headers = MultiHeaders::<SockaddrStorage>::preallocate(BATCH_SIZE, None);
            let mut slices: Vec<_> = self.buffers.iter_mut().map(|buffer| [IoSliceMut::new(buffer)]).collect();
            let received = recvmmsg(socket.as_raw_fd(), &mut headers, &mut slices, MsgFlags::empty(), None)?;
            let datagrams = received.map(|datagram| (datagram.bytes, datagram.address.as_ref().and_then(address)));
            Ok(datagrams.collect::<Vec<_>>())
        };
        let received = socket.async_io(Interest::READABLE, receive_batch).await?;

        Ok(self
            .buffers
            .iter()
            .zip(received)
            .filter_map(|(buffer, (length, from))| Some((buffer.get(..length)?, from?))))
    }
}

fn address(storage: &SockaddrStorage) -> Option<SocketAddr> {
    storage.as_sockaddr_in().map(|v4| (*v4).into()).or(storage.as_sockaddr_in6().map(|v6| (*v6).into()))
}

/// Sends each datagram. One that the kernel rejects is skipped: its client is gone or will retry.
pub async fn send(socket: &UdpSocket, mut datagrams: &[(Vec<u8>, SocketAddr)]) {
    while !datagrams.is_empty() {
        let consumed = match socket.async_io(Interest::WRITABLE, || send_some(socket, datagrams)).await {
            Ok(sent) => sent,
            Err(error) if error.kind() == ErrorKind::Interrupted => 0,
            Err(_) => 1,
        };
        datagrams = &datagrams[consumed..];
    }
}

/// Returns how many datagrams were sent; an error refers to the first. Uses libc because nix reads uninitialized memory
/// when it counts them.
fn send_some(socket: &UdpSocket, datagrams: &[(Vec<u8>, SocketAddr)]) -> io::Result<usize> {
    let parts: Vec<_> = datagrams.iter().map(|(bytes, to)| (IoSlice::new(bytes), SockaddrStorage::from(*to))).collect();
    let header = |(bytes, to): &(IoSlice<'_>, SockaddrStorage)| {
        // SAFETY: `mmsghdr` holds only integers and pointers, for which zero is valid.
        let mut header: libc::mmsghdr = unsafe { std::mem::zeroed() };
        header.msg_hdr.msg_name = to.as_ptr().cast_mut().cast();
        header.msg_hdr.msg_namelen = to.len();
        header.msg_hdr.msg_iov = std::ptr::from_ref(bytes).cast_mut().cast();
        header.msg_hdr.msg_iovlen = 1;
        header
    };
    let mut headers: Vec<_> = parts.iter().map(header).collect();

    // SAFETY: the headers point into `parts`, which outlives the call and is only read; an IoSlice is laid out as an
    // iovec.
    let sent = unsafe { libc::sendmmsg(socket.as_raw_fd(), headers.as_mut_ptr(), headers.len() as u32, 0) };
    usize::try_from(sent).map_err(|_| io::Error::last_os_error())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn rejected_datagram_does_not_affect_batch() {
        for loopback in ["127.0.0.1:0", "[::1]:0"] {
            let sender = UdpSocket::bind(loopback).await.unwrap();
            let receiver = UdpSocket::bind(loopback).await.unwrap();
            let from = sender.local_addr().unwrap();
            let to = receiver.local_addr().unwrap();
            let valid: Vec<_> = (0..3 * BATCH_SIZE).map(|n| (vec![n as u8; n], to)).collect();
            let mut batch = valid.clone();
            // Port 0 is an invalid destination.
            [0, 7].into_iter().for_each(|index| batch.insert(index, (vec![1], SocketAddr::new(to.ip(), 0))));
            send(&sender, &batch).await;
            let mut inbox = RecvBatch::default();
            let mut received = Vec::new();
            while received.len() < valid.len() {
                received
                    .extend(inbox.receive(&receiver).await.unwrap().map(|(bytes, source)| (bytes.to_vec(), source)));
            }

            assert_eq!(received, valid.into_iter().map(|(bytes, _)| (bytes, from)).collect::<Vec<_>>());
        }
    }
}
