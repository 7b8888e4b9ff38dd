//! Configures the key and peers of a kernel WireGuard device through generic netlink (include/uapi/linux/wireguard.h).

use crate::socket::Socket;
use crate::wire::{self, Message};
use crate::{Cidr, Result, octets};
use std::collections::BTreeMap;
use std::net::SocketAddr;

const VERSION: u8 = 1;
const GET_DEVICE: u8 = 0;
const SET_DEVICE: u8 = 1;
const DEVICE_NAME: u16 = 2;
const DEVICE_PRIVATE_KEY: u16 = 3;
const DEVICE_PORT: u16 = 6;
const DEVICE_PEERS: u16 = 8;
const PEER_KEY: u16 = 1;
const PEER_FLAGS: u16 = 3;
const PEER_ENDPOINT: u16 = 4;
const PEER_KEEPALIVE: u16 = 5;
const PEER_RECEIVED_BYTES: u16 = 7;
const PEER_ALLOWED: u16 = 9;
const REMOVE: u32 = 1;
const REPLACE_ALLOWED: u32 = 2;
const ALLOWED_FAMILY: u16 = 1;
const ALLOWED_ADDRESS: u16 = 2;
const ALLOWED_PREFIX: u16 = 3;

/// A public or private Curve25519 key.
pub type Key = [u8; 32];

/// A peer's endpoint and allowed IPs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Remote {
    /// With `None`, the peer keeps the endpoint that it has or learns.
    pub endpoint: Option<SocketAddr>,
    pub allowed: Vec<Cidr>,
    /// The persistent keepalive interval; 0 for none.
    pub keepalive_s: u16,
}

/// What a device knows about a peer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PeerStatus {
    /// The source of the peer's last authenticated packet, or else the configured endpoint.
    pub endpoint: Option<SocketAddr>,
    /// Counts authenticated packets only.
    pub received_bytes: u64,
}

/// A WireGuard device, by name, in the namespace in which this was opened.
#[derive(Debug)]
pub struct Wireguard {
    socket: Socket,
    family: u16,
    device: &'static str,
}

impl Wireguard {
    /// Returns `None` if the kernel has no WireGuard. The lookup loads the module.
    pub fn open(device: &'static str) -> Result<Option<Wireguard>> {
        let mut socket = Socket::generic()?;
        let mut family = None;

        let mut message = Message::new(libc::GENL_ID_CTRL as u16, 0);
        message.raw(&[libc::CTRL_CMD_GETFAMILY as u8, VERSION]).text(libc::CTRL_ATTR_FAMILY_NAME as u16, "wireguard");
        let family_id =
            |payload: &[u8]| wire::find(payload.get(4..)?, libc::CTRL_ATTR_FAMILY_ID as u16)?.try_into().ok();

        match socket.query("look up the WireGuard netlink family", message, |payload| {
            family = family_id(payload).map(u16::from_ne_bytes)
        }) {
            Err(error) if !error.is_not_found() => Err(error),
            _ => Ok(family.map(|family| Wireguard { socket, family, device })),
        }
    }

    pub fn listen(&mut self, port: u16) -> Result<()> {
        let mut message = self.message(SET_DEVICE);
        message.attr(DEVICE_PORT, &port.to_ne_bytes());
        self.socket.request(&format!("set the listen port of {} to {port}", self.device), message)
    }

    /// Sets the private key. Setting the current key is a no-op.
    pub fn set_key(&mut self, private: &Key) -> Result<()> {
        let mut message = self.message(SET_DEVICE);
        message.attr(DEVICE_PRIVATE_KEY, private);
        self.socket.request(&format!("set the private key of {}", self.device), message)
    }

    pub fn peers(&mut self) -> Result<BTreeMap<Key, PeerStatus>> {
        let message = self.message(GET_DEVICE);
        let mut statuses = BTreeMap::new();
        self.socket.dump(&format!("list the peers of {}", self.device), message, |_, payload| {
            let peers =
                payload.get(4..).and_then(|attributes| wire::find(attributes, DEVICE_PEERS)).unwrap_or_default();
            // A peer that continues in the next message is repeated there with its key and allowed IPs only.
            for (key, status) in wire::attributes(peers).filter_map(|(_, peer)| read_peer(peer)) {
                statuses.entry(key).or_insert(status);
            }
        })?;
        Ok(statuses)
    }

    /// Adds or updates a peer without interrupting its session. `None` removes it.
    pub fn set_peer(&mut self, key: &Key, remote: Option<&Remote>) -> Result<()> {
        let mut message = self.message(SET_DEVICE);
        message.nest(DEVICE_PEERS, |peers| {
            peers.nest(0, |peer| {
                peer.attr(PEER_KEY, key).number(PEER_FLAGS, if remote.is_some() { REPLACE_ALLOWED } else { REMOVE });
                if let Some(remote) = remote {
                    write_remote(peer, remote);
                }
            });
        });
        self.socket.request(&format!("change a peer of {}", self.device), message)
    }

    fn message(&self, command: u8) -> Message {
        let mut message = Message::new(self.family, 0);
        message.raw(&[command, VERSION]).text(DEVICE_NAME, self.device);
        message
    }
}

fn read_peer(peer: &[u8]) -> Option<(Key, PeerStatus)> {
    let key = Key::try_from(wire::find(peer, PEER_KEY)?).ok()?;
    let endpoint = wire::find(peer, PEER_ENDPOINT).and_then(read_endpoint);
    let received_bytes = wire::find(peer, PEER_RECEIVED_BYTES).and_then(|bytes| bytes.try_into().ok());

    Some((key, PeerStatus { endpoint, received_bytes: received_bytes.map_or(0, u64::from_ne_bytes) }))
}

/// Reads a struct sockaddr_in or sockaddr_in6.
fn read_endpoint(bytes: &[u8]) -> Option<SocketAddr> {
    let port = u16::from_be_bytes(bytes.get(2..4)?.try_into().ok()?);
    let address = if bytes.len() == size_of::<libc::sockaddr_in>() { bytes.get(4..8) } else { bytes.get(8..24) };
    Some((wire::address(address?)?, port).into())
}

fn write_remote(peer: &mut Message, Remote { endpoint, allowed, keepalive_s }: &Remote) {
    let family = |ip| u16::from(wire::family(ip)).to_ne_bytes();
    if let Some(endpoint) = endpoint {
        // struct sockaddr_in, or sockaddr_in6 with zero flow info and scope.
        let flow_info: &[u8] = if endpoint.is_ipv4() { &[] } else { &[0; 4] };
        let padding: &[u8] = if endpoint.is_ipv4() { &[0; 8] } else { &[0; 4] };
        let ip = endpoint.ip();
        let port = endpoint.port().to_be_bytes();
        peer.attr(PEER_ENDPOINT, &[&family(ip)[..], &port, flow_info, &octets(ip), padding].concat());
    }

    peer.attr(PEER_KEEPALIVE, &keepalive_s.to_ne_bytes());
    peer.nest(PEER_ALLOWED, |list| {
        for range in allowed {
            list.nest(0, |entry| {
                entry.attr(ALLOWED_FAMILY, &family(range.base())).address(ALLOWED_ADDRESS, range.base());
                entry.attr(ALLOWED_PREFIX, &[range.prefix()]);
            });
        }
    });
}
