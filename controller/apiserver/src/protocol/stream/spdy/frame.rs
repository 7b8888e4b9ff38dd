//! Encoding and decoding of the SPDY/3.1 frames that Kubernetes clients use.
//!
//! Source: SPDY Protocol, Draft 3.1, section 2.2. Every frame has an 8-byte header, whose last three bytes are the
//! payload length.

use super::headers::{Deflater, HeaderError, Headers, Inflater};
use bytes::Bytes;

pub const HEAD_BYTES: usize = 8;
/// Maximum control frame size. Data frames are read in chunks and have no limit.
pub const CONTROL_BYTES_MAX: usize = 64 << 10;

const CONTROL: u32 = 1 << 31;
const VERSION: u16 = 3;
const FLAG_FIN: u8 = 1;
const STREAM_ID: u32 = CONTROL - 1;

/// A frame header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Head {
    Data { stream: u32, fin: bool, len: usize },
    Control { kind: u16, fin: bool, len: usize },
}

/// A decoded frame.
#[derive(Clone, Debug, PartialEq)]
pub enum Frame {
    SynStream {
        stream: u32,
        fin: bool,
        headers: Headers,
    },
    SynReply {
        stream: u32,
        headers: Headers,
    },
    Data {
        stream: u32,
        fin: bool,
        data: Bytes,
    },
    Reset {
        stream: u32,
        status: u32,
    },
    Ping {
        id: u32,
    },
    GoAway {
        last: u32,
    },
    /// Settings, window updates and priorities, which are ignored.
    Other,
}

#[derive(Debug, thiserror::Error, PartialEq)]
pub enum FrameError {
    #[error("the peer speaks version {0} of SPDY; version 3 is needed")]
    Version(u16),
    #[error("a control frame of {0} bytes is larger than {CONTROL_BYTES_MAX}")]
    TooLarge(usize),
    #[error("a control frame of type {0} is too short")]
    Truncated(u16),
    #[error(transparent)]
    Headers(#[from] HeaderError),
}

pub fn head(bytes: &[u8; HEAD_BYTES]) -> Result<Head, FrameError> {
    let first_word = u32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]);
    let is_final = bytes[4] & FLAG_FIN != 0;
    let len = u32::from_be_bytes([0, bytes[5], bytes[6], bytes[7]]) as usize;

    if first_word & CONTROL == 0 {
        return Ok(Head::Data { stream: first_word, fin: is_final, len });
    }

    let version = (first_word >> 16) as u16 & 0x7fff;
    if version != VERSION {
        return Err(FrameError::Version(version));
    }
    if len > CONTROL_BYTES_MAX {
        return Err(FrameError::TooLarge(len));
    }

    Ok(Head::Control { kind: first_word as u16, fin: is_final, len })
}

/// Reads the rest of a control frame.
pub fn control(kind: u16, fin: bool, body: &[u8], inflater: &mut Inflater) -> Result<Frame, FrameError> {
    let read_u32 = |offset: usize| {
        let bytes =
            body.get(offset..offset + 4).and_then(|bytes| bytes.try_into().ok()).ok_or(FrameError::Truncated(kind))?;
        Ok::<u32, FrameError>(u32::from_be_bytes(bytes))
    };
    let mut read_headers = |offset: usize| {
        let bytes = body.get(offset..).ok_or(FrameError::Truncated(kind))?;
        Ok::<Headers, FrameError>(inflater.read(bytes)?)
    };

    Ok(match kind {
        1 => Frame::SynStream { stream: read_u32(0)? & STREAM_ID, fin, headers: read_headers(10)? },
        2 => Frame::SynReply { stream: read_u32(0)? & STREAM_ID, headers: read_headers(4)? },
        3 => Frame::Reset { stream: read_u32(0)? & STREAM_ID, status: read_u32(4)? },
        6 => Frame::Ping { id: read_u32(0)? },
        7 => Frame::GoAway { last: read_u32(0)? & STREAM_ID },
        // HEADERS frames are unused, but must be decompressed because the zlib state is shared.
        8 => {
            read_headers(4)?;
            Frame::Other
        }
        _ => Frame::Other,
    })
}

/// Writes a frame.
pub fn encode(frame: &Frame, deflater: &mut Deflater) -> Result<Vec<u8>, FrameError> {
    let control = |kind: u16, fin: bool, body: &[&[u8]]| {
        let len = body.iter().map(|part| part.len()).sum::<usize>();
        let mut out = Vec::with_capacity(HEAD_BYTES + len);
        out.extend((CONTROL | u32::from(VERSION) << 16 | u32::from(kind)).to_be_bytes());
        out.extend(((u32::from(fin) * u32::from(FLAG_FIN)) << 24 | len as u32).to_be_bytes());
        for part in body {
            out.extend(*part);
        }
        out
    };

    Ok(match frame {
        Frame::SynStream { stream, fin, headers } => {
            control(1, *fin, &[&stream.to_be_bytes(), &[0; 6], &deflater.write(headers)?])
        }
        Frame::SynReply { stream, headers } => control(2, false, &[&stream.to_be_bytes(), &deflater.write(headers)?]),
        Frame::Reset { stream, status } => control(3, false, &[&stream.to_be_bytes(), &status.to_be_bytes()]),
        Frame::Ping { id } => control(6, false, &[&id.to_be_bytes()]),
        Frame::GoAway { last } => control(7, false, &[&last.to_be_bytes(), &[0; 4]]),
        Frame::Data { stream, fin, data } => {
            let mut out = Vec::with_capacity(HEAD_BYTES + data.len());
            out.extend(stream.to_be_bytes());
            out.extend((u32::from(*fin) << 24 | data.len() as u32).to_be_bytes());
            out.extend(data);
            out
        }
        Frame::Other => Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_round_trip() {
        let mut deflater = Deflater::default();
        let mut inflater = Inflater::default();
        let headers = vec![("streamtype".to_string(), "data".to_string())];

        let mut check = |frame: Frame| {
            let bytes = encode(&frame, &mut deflater).unwrap();
            let (first, body) = bytes.split_first_chunk::<HEAD_BYTES>().unwrap();
            let decoded = match head(first).unwrap() {
                Head::Data { stream, fin, len } => {
                    assert_eq!(len, body.len());
                    Frame::Data { stream, fin, data: body.to_vec().into() }
                }
                Head::Control { kind, fin, len } => {
                    assert_eq!(len, body.len());
                    control(kind, fin, body, &mut inflater).unwrap()
                }
            };

            assert_eq!(decoded, frame);
        };

        check(Frame::SynStream { stream: 1, fin: true, headers: headers.clone() });
        check(Frame::SynReply { stream: 1, headers });
        check(Frame::Data { stream: 3, fin: true, data: Bytes::from_static(b"hello") });
        check(Frame::Reset { stream: 3, status: 5 });
        check(Frame::Ping { id: 7 });
        check(Frame::GoAway { last: 9 });
    }

    #[test]
    fn rejects_invalid_frames() {
        assert_eq!(head(&[0x80, 2, 0, 1, 0, 0, 0, 0]), Err(FrameError::Version(2)));
        assert_eq!(head(&[0x80, 3, 0, 1, 0, 0xff, 0, 0]), Err(FrameError::TooLarge(0xff0000)));
        assert_eq!(control(3, false, &[0, 0], &mut Inflater::default()), Err(FrameError::Truncated(3)));
    }
}
