//! Netlink message encoding: a 16-byte header, a family-specific fixed part, and type-length-value attributes padded to
//! four bytes.
//!
//! See netlink(7) and include/uapi/linux/netlink.h.

use std::net::IpAddr;

/// Bytes before a message's payload: length, type, flags, sequence, port.
pub const HEADER: usize = 16;
const NESTED: u16 = 0x8000;
const KIND_MASK: u16 = 0x3fff;

/// A message under construction. Its length and sequence are filled in when it is sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    bytes: Vec<u8>,
}

impl Message {
    /// An empty message of a type, with flags (`NLM_F_REQUEST` is always added).
    pub fn new(kind: u16, flags: i32) -> Message {
        let mut bytes = vec![0; HEADER];
        bytes[4..6].copy_from_slice(&kind.to_ne_bytes());
        let flags = flags as u16 | libc::NLM_F_REQUEST as u16;
        bytes[6..8].copy_from_slice(&flags.to_ne_bytes());
        Message { bytes }
    }

    /// Adds flags to the header.
    pub fn add_flags(&mut self, flags: i32) {
        let combined = u16::from_ne_bytes([self.bytes[6], self.bytes[7]]) | flags as u16;
        self.bytes[6..8].copy_from_slice(&combined.to_ne_bytes());
    }

    /// Appends raw bytes, such as a family's fixed part.
    pub fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.bytes.extend_from_slice(bytes);
        self.pad();
        self
    }

    /// Appends an attribute. Netlink limits values to 64 KiB, so callers must split long lists.
    pub fn attr(&mut self, kind: u16, value: &[u8]) -> &mut Self {
        debug_assert!(value.len() + 4 <= usize::from(u16::MAX), "attribute {kind} is {} bytes", value.len());
        self.bytes.extend_from_slice(&((value.len() + 4) as u16).to_ne_bytes());
        self.bytes.extend_from_slice(&kind.to_ne_bytes());
        self.raw(value)
    }

    /// Appends a NUL-terminated string.
    pub fn text(&mut self, kind: u16, value: &str) -> &mut Self {
        let mut bytes = value.as_bytes().to_vec();
        bytes.push(0);
        self.attr(kind, &bytes)
    }

    /// Appends a number in host byte order, as rtnetlink uses.
    pub fn number(&mut self, kind: u16, value: u32) -> &mut Self {
        self.attr(kind, &value.to_ne_bytes())
    }

    /// Appends a number in network byte order, as netfilter uses.
    pub fn number_be(&mut self, kind: u16, value: u32) -> &mut Self {
        self.attr(kind, &value.to_be_bytes())
    }

    pub fn address(&mut self, kind: u16, value: IpAddr) -> &mut Self {
        self.attr(kind, &skiff_types::cidr::octets(value))
    }

    /// Appends a nested attribute.
    pub fn nest(&mut self, kind: u16, fill: impl FnOnce(&mut Message)) -> &mut Self {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(&[0; 4]);
        fill(self);
        let length = self.bytes.len() - start;
        debug_assert!(length <= usize::from(u16::MAX), "nested attribute {kind} is {length} bytes");
        self.bytes[start..start + 2].copy_from_slice(&(length as u16).to_ne_bytes());
        self.bytes[start + 2..start + 4].copy_from_slice(&(kind | NESTED).to_ne_bytes());
        self
    }

    /// Sets the length and sequence number and returns the bytes to send.
    pub fn finish(&mut self, sequence: u32) -> &[u8] {
        let length = self.bytes.len() as u32;
        self.bytes[0..4].copy_from_slice(&length.to_ne_bytes());
        self.bytes[8..12].copy_from_slice(&sequence.to_ne_bytes());
        &self.bytes
    }

    fn pad(&mut self) {
        self.bytes.resize(self.bytes.len().next_multiple_of(4), 0);
    }
}

/// A message from the kernel.
#[derive(Debug, Clone, Copy)]
pub struct Received<'a> {
    pub kind: u16,
    pub flags: u16,
    pub sequence: u32,
    pub payload: &'a [u8],
}

/// The messages in a datagram. Stops at the first truncated one.
pub fn messages(mut bytes: &[u8]) -> impl Iterator<Item = Received<'_>> {
    std::iter::from_fn(move || {
        let length = number(bytes)? as usize;
        if length < HEADER || length > bytes.len() {
            return None;
        }
        let message = Received {
            kind: u16::from_ne_bytes([bytes[4], bytes[5]]),
            flags: u16::from_ne_bytes([bytes[6], bytes[7]]),
            sequence: number(&bytes[8..])?,
            payload: &bytes[HEADER..length],
        };
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some(message)
    })
}

/// The attributes in `bytes`, as type without flags and value. Stops at the first truncated one.
pub fn attributes(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let header = bytes.get(..4)?;
        let length = usize::from(u16::from_ne_bytes([header[0], header[1]]));
        let kind = u16::from_ne_bytes([header[2], header[3]]) & KIND_MASK;
        let value = bytes.get(4..length)?;
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((kind, value))
    })
}

/// The value of the first attribute of a type.
pub fn find(bytes: &[u8], kind: u16) -> Option<&[u8]> {
    attributes(bytes).find(|(attribute_kind, _)| *attribute_kind == kind).map(|(_, value)| value)
}

/// Reads the first four bytes in host byte order.
pub fn number(bytes: &[u8]) -> Option<u32> {
    Some(u32::from_ne_bytes(bytes.get(..4)?.try_into().ok()?))
}

/// Four or sixteen bytes as an address.
pub fn address(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes).map(IpAddr::from).or(<[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// `AF_INET` or `AF_INET6`.
pub fn family(address: IpAddr) -> u8 {
    (if address.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 }) as u8
}

/// Reads a NUL-terminated string.
pub fn text(bytes: &[u8]) -> String {
    let end = bytes.iter().position(|byte| *byte == 0).unwrap_or(bytes.len());
    String::from_utf8_lossy(&bytes[..end]).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_round_trip() {
        let mut message = Message::new(7, 0);
        message.raw(&[1, 2, 3, 4]).text(1, "ab").nest(2, |inner| {
            inner.number(3, 9).attr(4, &[5]);
        });
        let bytes = message.finish(11).to_vec();
        let actual: Vec<_> = messages(&bytes).collect();

        assert_eq!((actual.len(), actual[0].kind, actual[0].sequence), (1, 7, 11));
        let body = &actual[0].payload[4..];
        assert_eq!(text(find(body, 1).unwrap()), "ab");

        let inner = find(body, 2).unwrap();
        assert_eq!(number(find(inner, 3).unwrap()), Some(9));
        assert_eq!(find(inner, 4), Some(&[5][..]));
    }

    #[test]
    fn truncated_input_yields_nothing() {
        for bytes in [&[][..], &[3, 0, 1, 0], &[40, 0, 1, 0, 9], &[0, 0, 0, 0]] {
            assert_eq!(attributes(bytes).count(), 0);
            assert_eq!(messages(bytes).count(), 0);
        }
    }
}
