//! Netlink socket: requests, dumps and atomic netfilter batches.

use crate::wire::{self, HEADER, Message};
use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, recv, send, setsockopt, socket,
    sockopt,
};
use nix::sys::time::TimeVal;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

/// Response timeout. An nftables commit waits for all readers, so tens of milliseconds are normal.
const RESPONSE_TIMEOUT_S: i64 = 20;
/// The initial send buffer. A batch is one datagram, so the buffer grows for a larger one.
const SEND_BYTES: usize = 16 << 20;
const RECEIVE_BYTES_MAX: usize = 4 << 20;
/// Maximum attempts for a dump that the kernel marks as interrupted.
const DUMP_TRIES: u32 = 10;

/// The upper half of the port id of every socket through which Skiff changes nftables ("SK"). The kernel assigns
/// process ids and negative numbers.
const PORT_TAG: u16 = 0x534b;
/// Queued notifications: enough for another program that loads a few hundred thousand set elements in one transaction.
const NOTIFICATION_BYTES_MAX: usize = 32 << 20;

const NLMSG_ERROR: u16 = libc::NLMSG_ERROR as u16;
const NLMSG_DONE: u16 = libc::NLMSG_DONE as u16;
const NLM_F_DUMP_INTR: u16 = 0x10;
const NLM_F_ACK_TLVS: u16 = 0x200;
const NLMSGERR_ATTR_MSG: u16 = 1;

pub type Result<T> = std::result::Result<T, Error>;

/// A failed operation, with the kernel's error message if there is one.
#[derive(Debug, thiserror::Error)]
#[error("{operation}: {reason}{}", if detail.is_empty() { String::new() } else { format!(" ({detail})") })]
pub struct Error {
    operation: String,
    #[source]
    reason: io::Error,
    detail: String,
}

impl Error {
    pub fn new(operation: impl Into<String>, reason: impl Into<io::Error>) -> Error {
        Error { operation: operation.into(), reason: reason.into(), detail: String::new() }
    }

    /// The errno, or 0 if the error did not come from the kernel.
    pub fn errno(&self) -> i32 {
        self.reason.raw_os_error().unwrap_or(0)
    }

    /// Whether the object does not exist.
    pub fn is_not_found(&self) -> bool {
        [libc::ENOENT, libc::ESRCH, libc::ENODEV, libc::EADDRNOTAVAIL].contains(&self.errno())
    }
}

/// A socket to one netlink family, bound to the network namespace of the thread that opened it.
#[derive(Debug)]
pub struct Socket {
    fd: OwnedFd,
    sequence: u32,
    buffer: Vec<u8>,
}

impl Socket {
    /// Links, addresses, routes.
    pub fn route() -> Result<Socket> {
        Socket::open(SockProtocol::NetlinkRoute, "open a routing netlink socket")
    }

    /// nftables and conntrack.
    pub fn netfilter() -> Result<Socket> {
        Socket::open(SockProtocol::NetlinkNetFilter, "open a netfilter netlink socket")
    }

    /// A netfilter socket with a port ID that [`Socket::ignore_tagged_senders`] recognises.
    pub(crate) fn netfilter_tagged() -> Result<Socket> {
        let ports = (0..=u16::MAX).map(|number| u32::from(PORT_TAG) << 16 | u32::from(number));
        Socket::open_at(SockProtocol::NetlinkNetFilter, "open a netfilter netlink socket", ports)
    }

    /// Generic netlink, whose families are looked up by name.
    pub fn generic() -> Result<Socket> {
        Socket::open(SockProtocol::NetlinkGeneric, "open a generic netlink socket")
    }

    /// The state of other sockets.
    pub fn diagnostics() -> Result<Socket> {
        Socket::open(SockProtocol::NetlinkSockDiag, "open a socket diagnostics netlink socket")
    }

    fn open(protocol: SockProtocol, operation: &str) -> Result<Socket> {
        Socket::open_at(protocol, operation, std::iter::once(0))
    }

    /// Binds to the first free port id; 0 lets the kernel choose.
    fn open_at(protocol: SockProtocol, operation: &str, ports: impl Iterator<Item = u32>) -> Result<Socket> {
        let to_error = |error: nix::Error| Error::new(operation, error);
        let fd = socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol).map_err(to_error)?;
        let mut attempts = ports.map(|port| bind(fd.as_raw_fd(), &NetlinkAddr::new(port, 0)));
        let port_in_use = Err(nix::Error::EADDRINUSE);
        attempts.find(|result| *result != port_in_use).unwrap_or(port_in_use).map_err(to_error)?;

        setsockopt(&fd, sockopt::ReceiveTimeout, &TimeVal::new(RESPONSE_TIMEOUT_S, 0)).map_err(to_error)?;
        setsockopt(&fd, sockopt::SndBufForce, &SEND_BYTES).map_err(to_error)?;
        setsockopt(&fd, sockopt::RcvBufForce, &RECEIVE_BYTES_MAX).map_err(to_error)?;

        // These options add error messages and stop errors from echoing the request. Old kernels lack them and report
        // only the errno.
        for option in [libc::NETLINK_EXT_ACK, libc::NETLINK_CAP_ACK] {
            let _ = set_option(&fd, libc::SOL_NETLINK, option, &1);
        }

        Ok(Socket { fd, sequence: 1, buffer: vec![0; 256 << 10] })
    }

    /// Joins multicast groups.
    pub(crate) fn subscribe(&self, groups: &[u32]) -> Result<()> {
        let join = |group| set_option(&self.fd, libc::SOL_NETLINK, libc::NETLINK_ADD_MEMBERSHIP, group);
        setsockopt(&self.fd, sockopt::RcvBufForce, &NOTIFICATION_BYTES_MAX)
            .and_then(|()| groups.iter().try_for_each(join))
            .map_err(|error| Error::new("subscribe to netlink notifications", error))
    }

    /// Makes the kernel discard the notifications that Skiff's own changes cause, so that they neither wake the reader
    /// nor fill its buffer.
    pub(crate) fn ignore_tagged_senders(&self) -> Result<()> {
        let instruction = |code: u32, jf, operand| libc::sock_filter { code: code as u16, jt: 0, jf, k: operand };
        // Classic BPF loads in network byte order; `nlmsg_pid` is in host byte order, at offset 12.
        let mut program = [
            instruction(
                libc::BPF_LD | libc::BPF_H | libc::BPF_ABS,
                0,
                if cfg!(target_endian = "little") { 14 } else { 12 },
            ),
            instruction(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 1, PORT_TAG.to_be().into()),
            instruction(libc::BPF_RET | libc::BPF_K, 0, 0),
            instruction(libc::BPF_RET | libc::BPF_K, 0, u32::MAX),
        ];

        let filter = libc::sock_fprog { len: program.len() as u16, filter: program.as_mut_ptr() };
        set_option(&self.fd, libc::SOL_SOCKET, libc::SO_ATTACH_FILTER, &filter)
            .map_err(|error| Error::new("filter netlink notifications", error))
    }

    /// Reads the pending notifications without blocking. Returns false if some were lost.
    pub(crate) fn drain(&mut self, mut on_message: impl FnMut(wire::Received<'_>)) -> bool {
        let mut is_complete = true;
        loop {
            match recv(self.fd.as_raw_fd(), &mut self.buffer, MsgFlags::MSG_DONTWAIT) {
                Ok(length) => wire::messages(&self.buffer[..length]).for_each(&mut on_message),
                Err(nix::Error::ENOBUFS) => is_complete = false,
                Err(_) => return is_complete,
            }
        }
    }

    /// Sends a message and waits for the acknowledgement. `operation` describes the request in errors.
    pub fn request(&mut self, operation: &str, message: Message) -> Result<()> {
        self.query(operation, message, |_| {})
    }

    /// Like [`Socket::request`], and passes the response payload to `on_response`.
    pub fn query(&mut self, operation: &str, mut message: Message, mut on_response: impl FnMut(&[u8])) -> Result<()> {
        message.add_flags(libc::NLM_F_ACK);
        let sequence = self.next_sequence();
        self.send(operation, message.finish(sequence))?;

        loop {
            let length = self.receive(operation)?;
            for received in wire::messages(&self.buffer[..length]).filter(|received| received.sequence == sequence) {
                if received.kind == NLMSG_ERROR {
                    return parse_ack(operation, received);
                }
                on_response(received.payload);
            }
        }
    }

    /// Dumps all objects of a kind, passing each one's type and payload to `on_message`.
    pub fn dump(
        &mut self,
        operation: &str,
        mut message: Message,
        mut on_message: impl FnMut(u16, &[u8]),
    ) -> Result<()> {
        message.add_flags(libc::NLM_F_DUMP);
        let mut entries: Vec<(u16, Vec<u8>)> = Vec::new();
        for _ in 0..DUMP_TRIES {
            entries.clear();
            let sequence = self.next_sequence();
            self.send(operation, message.finish(sequence))?;

            let mut is_interrupted = false;
            'response: loop {
                let length = self.receive(operation)?;
                for received in wire::messages(&self.buffer[..length]) {
                    if received.sequence != sequence {
                        continue;
                    }
                    is_interrupted |= received.flags & NLM_F_DUMP_INTR != 0;
                    match received.kind {
                        NLMSG_DONE => break 'response,
                        NLMSG_ERROR => return parse_ack(operation, received),
                        kind => entries.push((kind, received.payload.to_vec())),
                    }
                }
            }

            if !is_interrupted {
                for (kind, payload) in &entries {
                    on_message(*kind, payload);
                }
                return Ok(());
            }
        }

        Err(Error::new(
            operation,
            io::Error::new(
                io::ErrorKind::Interrupted,
                "the dump was interrupted by concurrent changes on every attempt",
            ),
        ))
    }

    /// Sends `changes` in one datagram as an atomic netfilter transaction, delimited by `begin` and `end`.
    ///
    /// Only the last change requests an acknowledgement, so that a large batch cannot overflow the receive buffer. The
    /// kernel always reports a failed change, and reports a failure of the entire batch against `begin`.
    pub fn batch(&mut self, operation: &str, begin: Message, changes: Vec<Message>, end: Message) -> Result<()> {
        let Some(last_index) = changes.len().checked_sub(1) else { return Ok(()) };

        let begin_sequence = self.next_sequence();
        let mut bytes = begin.clone().finish(begin_sequence).to_vec();
        let mut last_sequence = begin_sequence;
        for (index, mut message) in changes.into_iter().enumerate() {
            if index == last_index {
                message.add_flags(libc::NLM_F_ACK);
            }
            last_sequence = self.next_sequence();
            bytes.extend_from_slice(message.finish(last_sequence));
        }
        let end_sequence = self.next_sequence();
        bytes.extend_from_slice(end.clone().finish(end_sequence));

        if bytes.len() > SEND_BYTES {
            setsockopt(&self.fd, sockopt::SndBufForce, &bytes.len()).map_err(|error| Error::new(operation, error))?;
        }
        self.send(operation, &bytes)?;

        let mut first_error = None;
        loop {
            let length = self.receive(operation)?;
            for received in wire::messages(&self.buffer[..length]) {
                if received.kind != NLMSG_ERROR
                    || received.sequence < begin_sequence
                    || received.sequence > end_sequence
                {
                    continue;
                }
                if let Err(error) = parse_ack(operation, received) {
                    let index = received.sequence - begin_sequence;
                    first_error.get_or_insert(Error { operation: format!("{operation}, change {index}"), ..error });
                }
                if received.sequence == last_sequence || (received.sequence == begin_sequence && first_error.is_some())
                {
                    return first_error.map_or(Ok(()), Err);
                }
            }
        }
    }

    fn next_sequence(&mut self) -> u32 {
        self.sequence = self.sequence.wrapping_add(1).max(1);
        self.sequence
    }

    fn send(&self, operation: &str, bytes: &[u8]) -> Result<()> {
        send(self.fd.as_raw_fd(), bytes, MsgFlags::empty()).map(drop).map_err(|error| Error::new(operation, error))
    }

    fn receive(&mut self, operation: &str) -> Result<usize> {
        loop {
            match recv(self.fd.as_raw_fd(), &mut self.buffer, MsgFlags::empty()) {
                Ok(length) => return Ok(length),
                Err(nix::Error::EINTR) => {}
                Err(error) => return Err(Error::new(operation, error)),
            }
        }
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

fn set_option<T>(fd: &OwnedFd, level: i32, option: i32, value: &T) -> nix::Result<()> {
    let length = size_of::<T>() as libc::socklen_t;
    // SAFETY: the kernel reads at most `length` bytes of `value`.
    let result = unsafe { libc::setsockopt(fd.as_raw_fd(), level, option, std::ptr::from_ref(value).cast(), length) };
    nix::Error::result(result).map(drop)
}

/// Parses an NLMSG_ERROR: an errno (0 for success) and an optional message.
fn parse_ack(operation: &str, received: wire::Received<'_>) -> Result<()> {
    let code = wire::number(received.payload).unwrap_or(0) as i32;
    if code == 0 {
        return Ok(());
    }

    let has_attributes = received.flags & NLM_F_ACK_TLVS != 0;
    let attributes = received.payload.get(4 + HEADER..).filter(|_| has_attributes);
    let message = attributes.and_then(|attributes| wire::find(attributes, NLMSGERR_ATTR_MSG));
    let detail = message.map(wire::text).unwrap_or_default();
    Err(Error { operation: operation.to_owned(), reason: io::Error::from_raw_os_error(-code), detail })
}
