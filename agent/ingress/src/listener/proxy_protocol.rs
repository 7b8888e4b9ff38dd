//! PROXY protocol parser: recovers the client address behind a load balancer. Source: HAProxy's "The PROXY protocol",
//! versions 1 and 2.

use ppp::{HeaderResult, v1, v2};
use std::net::IpAddr;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt as _};

/// Whether an address is a trusted load balancer. Such peers must send the header, and no other peer's header is
/// accepted.
pub type TrustedProxies = Arc<dyn Fn(IpAddr) -> bool + Send + Sync>;

const SHORTEST_HEADER: &[u8] = b"PROXY UNKNOWN\r\n";
const LINE_BYTES_MAX: usize = 107;

/// Reads exactly the header and returns the client address, or `None` if it is invalid. A header without an address, as
/// in health checks, yields `relay`.
pub async fn read_client_address(stream: &mut (impl AsyncRead + Unpin), relay: IpAddr) -> Option<IpAddr> {
    let mut header = vec![0; SHORTEST_HEADER.len()];
    stream.read_exact(&mut header).await.ok()?;
    if header.starts_with(v2::PROTOCOL_PREFIX) {
        header.push(stream.read_u8().await.ok()?);
        let payload_length = u16::from_be_bytes([header[14], header[15]]);
        stream.take(payload_length.into()).read_to_end(&mut header).await.ok()?;
    } else {
        while !header.ends_with(b"\n") && header.len() < LINE_BYTES_MAX {
            header.push(stream.read_u8().await.ok()?);
        }
        if !header.is_ascii() {
            return None;
        }
    }

    Some(match HeaderResult::parse(&header) {
        HeaderResult::V1(parsed) => match parsed.ok()?.addresses {
            v1::Addresses::Tcp4(addresses) => addresses.source_address.into(),
            v1::Addresses::Tcp6(addresses) => addresses.source_address.to_canonical(),
            v1::Addresses::Unknown => relay,
        },
        HeaderResult::V2(parsed) => match parsed.map(|parsed| (parsed.command, parsed.addresses)).ok()? {
            (v2::Command::Proxy, v2::Addresses::IPv4(addresses)) => addresses.source_address.into(),
            (v2::Command::Proxy, v2::Addresses::IPv6(addresses)) => addresses.source_address.to_canonical(),
            _ => relay,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reads_client_address_without_consuming_request() {
        let check = async |header: &[u8], expected: Option<&str>| {
            let mut stream = &[header, b"GET"].concat()[..];
            let found = read_client_address(&mut stream, [10, 0, 0, 1].into()).await.map(|ip| ip.to_string());
            assert!(found.as_deref() == expected && (expected.is_none() || stream == b"GET"), "{header:?}: {found:?}");
        };

        let binary = |command: u8, length: u8| {
            [v2::PROTOCOL_PREFIX, &[command, 0x11, 0, length, 192, 0, 2, 7, 10, 0, 0, 2, 0, 9, 0, 80]].concat()
        };
        check(b"PROXY TCP4 192.0.2.7 10.0.0.2 9 80\r\n", Some("192.0.2.7")).await;
        check(b"PROXY TCP6 2001:db8::7 ::1 9 80\r\n", Some("2001:db8::7")).await;
        check(SHORTEST_HEADER, Some("10.0.0.1")).await;
        check(&binary(0x21, 12), Some("192.0.2.7")).await;
        check(&binary(0x20, 12), Some("10.0.0.1")).await;

        for bad in [&binary(0x21, 99)[..], &binary(0x21, 2), b"GET / HTTP/1.1\r\n", &[b'P'; 200], b""] {
            check(bad, None).await;
        }
    }
}
