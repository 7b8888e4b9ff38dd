//! Workaround for HTTP/2 clients that send a URL as `:authority`.
//!
//! etcd's 3.4 client sends an `http://host:port` endpoint verbatim as `:authority`. etcd accepts that, but the HTTP/2
//! library here correctly rejects the stream. HPACK is stateful, so it suffices to strip the scheme from the literal in
//! a connection's first request; later requests refer to it by index. See RFC 9113 (frames) and RFC 7541 (HPACK).

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const PREFACE: usize = 24;
const FRAME_HEADER: usize = 9;
const FRAME_HEADERS: u8 = 1;
const FLAG_PADDED: u8 = 0x8;
const FLAG_PRIORITY: u8 = 0x20;
/// A first header block longer than this passes through unchanged.
const BUFFERED_MAX: usize = 32 << 10;
/// The index of `:authority` in the static table.
const AUTHORITY: u64 = 1;
/// The subset of the Huffman code (RFC 7541, appendix B) used in addresses: for each bit length, the first code and its
/// consecutive characters.
const HUFFMAN_CODE: [(u32, u32, &[u8]); 6] = [
    (5, 0b00000, b"012aceiost"),
    (6, 0b010100, b" %-./3456789=A_bdfghlmnpru"),
    (7, 0b1011100, b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz"),
    (8, 0b11111000, b"&*,;XZ"),
    (13, 0x1ffb, b"["),
    (14, 0x3ffc, b"]"),
];

/// A connection wrapper that fixes the `:authority` of the first request.
pub struct AuthorityFixer<S> {
    inner: S,
    /// Buffered input; the first `ready_len` bytes may be passed on.
    buffered: Vec<u8>,
    ready_len: usize,
    /// The connection preface has been read.
    has_preface: bool,
    is_done: bool,
}

impl<S> AuthorityFixer<S> {
    pub fn new(inner: S) -> Self {
        AuthorityFixer { inner, buffered: Vec::new(), ready_len: 0, has_preface: false, is_done: false }
    }

    /// Releases complete buffered frames, rewriting the first HEADERS frame.
    fn scan(&mut self) {
        if !self.has_preface {
            if self.buffered.first().is_some_and(|byte| *byte != b'P') {
                // This is HTTP/1.
                self.is_done = true;
            } else if self.buffered.len() >= PREFACE {
                self.has_preface = true;
                self.ready_len = PREFACE;
            }
        }

        while self.has_preface && !self.is_done {
            let Some(frame) = self.buffered.get(self.ready_len..).filter(|frame| frame.len() >= FRAME_HEADER) else {
                break;
            };
            let len = u32::from_be_bytes([0, frame[0], frame[1], frame[2]]) as usize;
            if frame[3] == FRAME_HEADERS {
                if frame.len() < FRAME_HEADER + len && len <= BUFFERED_MAX {
                    break;
                }
                if let Some(fixed) = frame.get(..FRAME_HEADER + len).and_then(without_scheme) {
                    self.buffered.splice(self.ready_len..self.ready_len + FRAME_HEADER + len, fixed);
                }
                self.is_done = true;
            } else if frame.len() >= FRAME_HEADER + len {
                self.ready_len += FRAME_HEADER + len;
            } else {
                break;
            }
        }

        if self.is_done || self.buffered.len() > 2 * BUFFERED_MAX {
            self.is_done = true;
            self.ready_len = self.buffered.len();
        }
    }
}

/// Rewrites a HEADERS frame without the scheme in its authority. Returns `None` if no change is needed.
fn without_scheme(frame: &[u8]) -> Option<Vec<u8>> {
    let flags = frame[4];
    let mut offset = FRAME_HEADER;
    if flags & FLAG_PADDED != 0 {
        return None;
    }
    if flags & FLAG_PRIORITY != 0 {
        offset += 5;
    }

    while offset < frame.len() {
        let first = frame[offset];
        // Indexed field; table size update; literal with indexing; literal without indexing.
        let ((index, next_offset), is_literal) = match first {
            b if b & 0x80 != 0 => (read_integer(frame, offset, 7)?, false),
            b if b & 0xe0 == 0x20 => (read_integer(frame, offset, 5)?, false),
            b if b & 0xc0 == 0x40 => (read_integer(frame, offset, 6)?, true),
            _ => (read_integer(frame, offset, 4)?, true),
        };
        offset = next_offset;
        if !is_literal {
            continue;
        }

        if index == 0 {
            offset = read_string(frame, offset)?.end;
        }
        let StringLiteral { start, end, is_huffman_coded } = read_string(frame, offset)?;
        if index == AUTHORITY {
            let value = frame.get(start..end)?;
            let value = if is_huffman_coded { strip_scheme(&decode(value)?)? } else { strip_scheme(value)? };
            let mut fixed = frame[..offset].to_vec();
            push_string(&mut fixed, false, &value);
            fixed.extend_from_slice(&frame[end..]);
            let len = (fixed.len() - FRAME_HEADER) as u32;
            fixed[..3].copy_from_slice(&len.to_be_bytes()[1..]);
            return Some(fixed);
        }
        offset = end;
    }
    None
}

/// Decodes an HPACK integer with a `bits`-bit prefix. Returns it and the end offset.
fn read_integer(frame: &[u8], mut offset: usize, bits: u32) -> Option<(u64, usize)> {
    let mask = (1u64 << bits) - 1;
    let mut value = u64::from(*frame.get(offset)?) & mask;
    offset += 1;
    if value < mask {
        return Some((value, offset));
    }

    for shift in (0..28).step_by(7) {
        let byte = u64::from(*frame.get(offset)?);
        offset += 1;
        value += (byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some((value, offset));
        }
    }

    None
}

/// The position and encoding of an HPACK string in a frame.
struct StringLiteral {
    start: usize,
    end: usize,
    is_huffman_coded: bool,
}

fn read_string(frame: &[u8], offset: usize) -> Option<StringLiteral> {
    let is_huffman_coded = frame.get(offset)? & 0x80 != 0;
    let (len, start) = read_integer(frame, offset, 7)?;
    let end = start + len as usize;
    (end <= frame.len()).then_some(StringLiteral { start, end, is_huffman_coded })
}

fn push_string(output: &mut Vec<u8>, is_huffman_coded: bool, value: &[u8]) {
    let flag = if is_huffman_coded { 0x80 } else { 0 };
    if value.len() < 0x7f {
        output.push(flag | value.len() as u8);
    } else {
        output.push(flag | 0x7f);
        let mut rest = value.len() - 0x7f;
        while rest >= 0x80 {
            output.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        output.push(rest as u8);
    }
    output.extend_from_slice(value);
}

fn strip_scheme(value: &[u8]) -> Option<Vec<u8>> {
    let rest = value.strip_prefix(b"http://").or_else(|| value.strip_prefix(b"https://"))?;
    Some(rest.strip_suffix(b"/").unwrap_or(rest).to_vec())
}

/// Huffman-decodes a string of address characters. Returns `None` for any other.
fn decode(coded: &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::new();
    let mut bits = 0u32;
    let mut bit_count = 0u32;
    let next_symbol = |bits: u32, bit_count: u32| {
        HUFFMAN_CODE.iter().filter(|(len, ..)| *len <= bit_count).find_map(|(len, first, characters)| {
            let index = (bits >> (bit_count - len)).checked_sub(*first)?;
            characters.get(index as usize).map(|character| (*len, *character))
        })
    };

    for byte in coded {
        bits = bits << 8 | u32::from(*byte);
        bit_count += 8;
        while let Some((len, character)) = next_symbol(bits, bit_count) {
            text.push(character);
            bit_count -= len;
            bits &= (1 << bit_count) - 1;
        }
        if bit_count > 14 {
            return None;
        }
    }

    // Less than a byte of ones is padding.
    (bit_count < 8 && bits == (1 << bit_count) - 1).then_some(text)
}

impl<S: AsyncRead + Unpin> AsyncRead for AuthorityFixer<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            if this.ready_len > 0 {
                let count = this.ready_len.min(buffer.remaining());
                buffer.put_slice(&this.buffered[..count]);
                this.buffered.drain(..count);
                this.ready_len -= count;
                return Poll::Ready(Ok(()));
            }
            if this.is_done {
                return Pin::new(&mut this.inner).poll_read(context, buffer);
            }

            let mut bytes = [0; 4096];
            let mut read = ReadBuf::new(&mut bytes);
            ready!(Pin::new(&mut this.inner).poll_read(context, &mut read))?;
            if read.filled().is_empty() {
                this.is_done = true;
                this.ready_len = this.buffered.len();
                if this.ready_len == 0 {
                    return Poll::Ready(Ok(()));
                }
                continue;
            }

            this.buffered.extend_from_slice(read.filled());
            this.scan();
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for AuthorityFixer<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().inner).poll_write(context, bytes)
    }
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().inner).poll_write_vectored(context, parts)
    }
    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }
    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().inner).poll_flush(context)
    }
    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().inner).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_test_support::assert_rests;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
        let mut frame = (payload.len() as u32).to_be_bytes()[1..].to_vec();
        frame.extend_from_slice(&[kind, 4, 0, 0, 0, 1]);
        frame.extend_from_slice(payload);
        frame
    }

    /// Builds a header block: POST, http, a literal path, this authority and one more literal.
    fn fields(is_huffman: bool, authority: &[u8]) -> Vec<u8> {
        let mut fields = vec![0x83, 0x86, 0x44];
        push_string(&mut fields, false, b"/a.B/C");
        fields.push(0x41);
        push_string(&mut fields, is_huffman, authority);
        fields.push(0x5f);
        push_string(&mut fields, false, b"application/grpc");
        fields
    }

    async fn check(is_huffman: bool, authority: &[u8], expected: &[u8]) {
        let connection = |fields: Vec<u8>| {
            let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
            [preface, frame(4, &[0; 6]), frame(8, &[0; 4]), frame(1, &fields), frame(0, b"body")].concat()
        };

        let input = connection(fields(is_huffman, authority));
        let rewritten = connection(fields(is_huffman, expected));

        // Feed the input in chunks of various sizes.
        for size in [1, 7, 24, 50, 4096] {
            let mut chunks = chunks_of(&input, size);
            let mut output = Vec::new();
            AuthorityFixer::new(&mut chunks).read_to_end(&mut output).await.unwrap();
            assert_eq!(output, rewritten, "{authority:x?} in chunks of {size}");
        }
    }

    /// A reader that returns bytes in fixed chunks.
    struct Chunks(Vec<Vec<u8>>);

    fn chunks_of(bytes: &[u8], size: usize) -> Chunks {
        Chunks(bytes.chunks(size).rev().map(<[u8]>::to_vec).collect())
    }

    impl AsyncRead for Chunks {
        fn poll_read(mut self: Pin<&mut Self>, _: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
            if let Some(chunk) = self.0.pop() {
                buffer.put_slice(&chunk);
            }
            Poll::Ready(Ok(()))
        }
    }

    #[tokio::test]
    async fn strips_scheme_from_first_authority() {
        check(false, b"http://127.0.0.1:2379", b"127.0.0.1:2379").await;
        check(false, b"https://db/", b"db").await;
        check(false, b"127.0.0.1:2379", b"127.0.0.1:2379").await;

        // From RFC 7541, C.4.1: "www.example.com", Huffman-coded.
        let name = [0xf1, 0xe3, 0xc2, 0xe5, 0xf2, 0x3a, 0x6b, 0xa0, 0xab, 0x90, 0xf4, 0xff];
        assert_eq!(decode(&name).unwrap(), b"www.example.com");

        for (authority, expected) in
            [("http://127.0.0.1:2379", "127.0.0.1:2379"), ("https://[fd00::a]:80", "[fd00::a]:80")]
        {
            assert_eq!(decode(&encode(authority.as_bytes())).unwrap(), authority.as_bytes());
            let input = fields(true, &encode(authority.as_bytes()));
            let rewritten = fields(false, expected.as_bytes());
            assert_eq!(without_scheme(&frame(1, &input)).unwrap(), frame(1, &rewritten));
        }

        assert!(without_scheme(&frame(1, &fields(true, &name))).is_none());
    }

    fn encode(text: &[u8]) -> Vec<u8> {
        let mut bits = Vec::new();
        for character in text {
            let (len, code) = HUFFMAN_CODE
                .iter()
                .find_map(|(len, first, characters)| {
                    let at = characters.iter().position(|c| c == character)?;
                    Some((*len, first + at as u32))
                })
                .unwrap();
            bits.extend((0..len).rev().map(|i| code >> i & 1));
        }

        bits.resize(bits.len().next_multiple_of(8), 1);
        bits.chunks(8).map(|byte| byte.iter().fold(0, |sum, bit| sum << 1 | *bit as u8)).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn rests_while_the_peer_neither_sends_nor_reads() {
        let (stream, mut peer) = tokio::io::duplex(8);
        let mut stream = AuthorityFixer::new(stream);
        peer.write_all(b"PRI").await.unwrap();

        assert_rests(stream.read_exact(&mut [0; 64])).await;
        assert_rests(stream.write_all(&[0; 64])).await;
        assert_rests(stream.write_vectored(&[io::IoSlice::new(&[0])])).await;
    }
}
