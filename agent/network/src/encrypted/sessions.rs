//! Which peer a packet is for or from, around boringtun's protocol for one. A session is made when it is needed, so that thousands of silent peers cost nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use boringtun::noise::handshake::parse_handshake_anon;
use boringtun::noise::rate_limiter::RateLimiter;
use boringtun::noise::{Packet, Tunn, TunnResult};
use boringtun::x25519::{PublicKey, StaticSecret};
use skiff_netlink::Cidr;
use skiff_netlink::wireguard::{Key, Remote};

/// Beyond this, who begins a handshake must first show that it hears at its address.
const HANDSHAKES_PER_SECOND: u64 = 200;
/// Sooner than the protocol's 5 s: two nodes never hear of a new key in the same instant.
const GREET_AGAIN: Duration = Duration::from_secs(1);
/// The last byte of an index on the wire is boringtun's.
const INDEXES: u32 = 1 << 24;

/// See the module.
#[derive(Default)]
pub struct Sessions {
    own: Option<Own>,
    remotes: BTreeMap<Key, Remote>,
    by_range: BTreeMap<Cidr, Key>,
    by_machine: BTreeSet<(IpAddr, Key)>,
    by_index: BTreeMap<u32, Key>,
    open: BTreeMap<Key, Session>,
    last_index: u32,
}

struct Own {
    private: StaticSecret,
    public: PublicKey,
    limiter: Arc<RateLimiter>,
}

struct Session {
    noise: Tunn,
    remote: Remote,
    index: u32,
    greeted: Option<Instant>,
}

impl Session {
    /// Whether there was something to send. What the socket does not take is lost, as on any wire.
    fn send(&self, socket: &UdpSocket, result: TunnResult<'_>) -> bool {
        let TunnResult::WriteToNetwork(datagram) = result else { return false };
        let _ = socket.send_to(datagram, self.remote.endpoint);
        true
    }

    fn is_up(&self) -> bool {
        self.noise.time_since_last_handshake().is_some()
    }

    /// Begins a handshake if one is due.
    fn greet(&mut self, socket: &UdpSocket, room: &mut [u8]) {
        if !self.is_up() && self.greeted.is_none_or(|at| at.elapsed() >= GREET_AGAIN) {
            self.greeted = Some(Instant::now());
            let greeting = self.noise.format_handshake_initiation(room, true);
            self.send(socket, greeting);
        }
    }
}

impl Sessions {
    pub fn set_key(&mut self, private: Key) {
        let private = StaticSecret::from(private);
        let public = PublicKey::from(&private);
        if self.own.as_ref().is_none_or(|own| own.public != public) {
            self.own =
                Some(Own { private, public, limiter: Arc::new(RateLimiter::new(&public, HANDSHAKES_PER_SECOND)) });
            self.open.clear();
        }
    }

    pub fn set_peers(&mut self, remotes: BTreeMap<Key, Remote>) {
        self.by_range = remotes.iter().flat_map(|(key, remote)| remote.allowed.iter().map(|to| (*to, *key))).collect();
        self.by_machine = remotes.iter().map(|(key, remote)| (remote.endpoint.ip(), *key)).collect();
        self.open.retain(|key, session| remotes.get(key) == Some(&session.remote));
        self.remotes = remotes;
    }

    /// None for a key that is no peer's.
    fn with(&mut self, key: Key) -> Option<&mut Session> {
        if !self.open.contains_key(&key) {
            let (own, remote) = (self.own.as_ref()?, self.remotes.get(&key)?.clone());
            let mut indexes = (1..INDEXES).map(|step| (self.last_index + step) % INDEXES);
            let index = indexes.find(|index| !self.by_index.contains_key(index))?;
            let noise = Tunn::new(own.private.clone(), key.into(), None, None, index, Some(own.limiter.clone()));
            self.last_index = index;
            self.by_index.insert(index, key);
            self.open.insert(key, Session { noise, remote, index, greeted: None });
        }
        self.open.get_mut(&key)
    }

    /// Sends a packet of this node; None where it is for nobody with a key.
    pub fn seal(&mut self, socket: &UdpSocket, packet: &[u8], room: &mut [u8]) -> Option<()> {
        let to = Tunn::dst_address(packet)?;
        let (_, key) = self.by_range.range(..=Cidr::host(to)).next_back().filter(|(range, _)| range.contains(to))?;
        let session = self.with(*key)?;
        session.greet(socket, room);
        let sealed = session.noise.encapsulate(packet, room);
        session.send(socket, sealed);
        Some(())
    }

    /// Takes a datagram from anybody. Where it holds a packet that its sender may send, that is so many bytes at the start of `room`.
    pub fn unseal(&mut self, socket: &UdpSocket, from: SocketAddr, datagram: &[u8], room: &mut [u8]) -> Option<usize> {
        let sender = self.sender(socket, from, datagram, room);
        if let Some(session) = sender.and_then(|key| self.with(key)) {
            let source = |source: IpAddr| session.remote.allowed.iter().any(|range| range.contains(source));
            match session.noise.decapsulate(Some(from.ip()), datagram, room) {
                TunnResult::WriteToTunnelV4(packet, ip) => return source(ip.into()).then_some(packet.len()),
                TunnResult::WriteToTunnelV6(packet, ip) => return source(ip.into()).then_some(packet.len()),
                TunnResult::Err(_) => {}
                answer => {
                    session.send(socket, answer);
                    // What waited for the handshake.
                    while session.is_up() {
                        let waited = session.noise.decapsulate(None, &[], room);
                        if !session.send(socket, waited) {
                            break;
                        }
                    }
                    return None;
                }
            }
        }
        // A peer that goes on with the session of an earlier process would take 15 s to find that out.
        let there = self.by_machine.range((from.ip(), [0; 32])..=(from.ip(), [u8::MAX; 32]));
        let there: Vec<_> = there.map(|(_, key)| *key).collect();
        if matches!(Tunn::parse_incoming_packet(datagram), Ok(Packet::PacketData(_))) {
            for key in there {
                self.with(key)?.greet(socket, room);
            }
        }
        None
    }

    /// Whose a datagram claims to be.
    fn sender(&self, socket: &UdpSocket, from: SocketAddr, datagram: &[u8], room: &mut [u8]) -> Option<Key> {
        let own = self.own.as_ref()?;
        let index = match own.limiter.verify_packet(Some(from.ip()), datagram, room) {
            Ok(Packet::HandshakeInit(first)) => {
                return Some(parse_handshake_anon(&own.private, &own.public, &first).ok()?.peer_static_public);
            }
            Ok(Packet::HandshakeResponse(answer)) => answer.receiver_idx,
            Ok(Packet::PacketCookieReply(cookie)) => cookie.receiver_idx,
            Ok(Packet::PacketData(data)) => data.receiver_idx,
            Err(TunnResult::WriteToNetwork(cookie)) => return socket.send_to(cookie, from).ok().and(None),
            Err(_) => return None,
        };
        self.by_index.get(&(index >> 8)).copied()
    }

    /// Lets the protocol's timers run, and forgets the sessions that they end.
    pub fn tick(&mut self, socket: &UdpSocket, room: &mut [u8]) {
        self.own.iter().for_each(|own| own.limiter.reset_count());
        self.open.retain(|_, session| {
            let due = session.noise.update_timers(room);
            session.send(socket, due);
            !session.noise.is_expired()
        });
        self.by_index.retain(|index, key| self.open.get(key).is_some_and(|session| session.index == *index));
    }
}
