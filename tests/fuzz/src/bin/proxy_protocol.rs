//! The PROXY header before a client's request, of which the parser must consume nothing.

#![no_main]

#[path = "../../../../agent/ingress/src/listener/proxy_protocol.rs"]
mod proxy_protocol;

use futures_util::FutureExt as _;
use libfuzzer_sys::fuzz_target;
use std::net::{IpAddr, Ipv4Addr};

fuzz_target!(|input: &[u8]| {
    let mut rest = input;
    let Some(address) = read(&mut rest) else { return };

    let header = &input[..input.len() - rest.len()];
    let mut request = &[header, b"GET"].concat()[..];
    assert_eq!(read(&mut request), Some(address));
    assert_eq!(request, b"GET");
});

fn read(stream: &mut &[u8]) -> Option<IpAddr> {
    proxy_protocol::read_client_address(stream, Ipv4Addr::LOCALHOST.into()).now_or_never().unwrap()
}
