//! The channel subprotocols of WebSocket streams, and their message encoding.
//!
//! Source: `channel.k8s.io` and its variants. A binary message is the channel number as a byte, then the data. The
//! base64 variants, for browsers, use text: the number as a digit, then base64 data. The default is binary.

use axum::extract::ws::Message;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::{BufMut as _, Bytes, BytesMut};

/// The features of a subprotocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChannelProtocol {
    base64: bool,
    /// Channel 255 closes another (version 5).
    pub closes: bool,
    /// The exit is reported as a `Status` (versions 4 and 5). Older versions only report a failure's message.
    pub status: bool,
}

impl ChannelProtocol {
    pub fn of(protocol: &str) -> ChannelProtocol {
        let version = protocol.split('.').next().unwrap_or_default();
        ChannelProtocol {
            base64: protocol.contains("base64."),
            closes: version == "v5",
            status: matches!(version, "v4" | "v5"),
        }
    }

    pub fn encode(self, channel: u8, data: &[u8]) -> Message {
        if self.base64 {
            let digit = char::from(b'0'.saturating_add(channel));
            return Message::Text(format!("{digit}{}", BASE64_STANDARD.encode(data)).into());
        }
        let mut bytes = BytesMut::with_capacity(1 + data.len());
        bytes.put_u8(channel);
        bytes.put_slice(data);
        Message::Binary(bytes.freeze())
    }

    /// Decodes a channel number and data. Returns `None` for other messages.
    pub fn decode(self, message: Message) -> Option<(u8, Bytes)> {
        let mut data = match message {
            Message::Binary(data) => data,
            Message::Text(text) => Bytes::from(text),
            Message::Ping(_) | Message::Pong(_) | Message::Close(_) => return None,
        };
        if data.is_empty() {
            return None;
        }

        let number = data.split_to(1)[0];
        if !self.base64 {
            return Some((number, data));
        }
        Some((number.checked_sub(b'0')?, BASE64_STANDARD.decode(&data).ok()?.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_protocol_encodes_and_decodes_its_messages() {
        let check = |protocol: &str, message: Message| {
            let channels = ChannelProtocol::of(protocol);
            assert_eq!(channels.encode(1, b"hi"), message, "{protocol:?}");
            assert_eq!(channels.decode(message), Some((1, Bytes::from_static(b"hi"))), "{protocol:?}");
        };

        for binary in ["", "channel.k8s.io", "v4.channel.k8s.io", "v5.channel.k8s.io"] {
            check(binary, Message::Binary(Bytes::from_static(b"\x01hi")));
        }

        for base64 in ["base64.channel.k8s.io", "v4.base64.channel.k8s.io"] {
            check(base64, Message::Text("1aGk=".into()));
            for bad in ["", "/aGk=", "1%%%"] {
                assert_eq!(ChannelProtocol::of(base64).decode(Message::Text(bad.into())), None, "{bad:?}");
            }
        }

        assert_eq!(ChannelProtocol::of("").decode(Message::Binary(Bytes::new())), None);
        assert!(ChannelProtocol::of("v5.channel.k8s.io").closes && !ChannelProtocol::of("v4.channel.k8s.io").closes);
        assert!(
            ChannelProtocol::of("v4.base64.channel.k8s.io").status && !ChannelProtocol::of("channel.k8s.io").status
        );
    }
}
