//! Multi-peer WireGuard sessions on top of boringtun's single-peer state machine. Sessions are created on demand, so
//! idle peers cost nothing.

use boringtun::noise::handshake::parse_handshake_anon;
use boringtun::noise::rate_limiter::RateLimiter;
use boringtun::noise::{Packet, Tunn, TunnResult};
use boringtun::x25519::{PublicKey, StaticSecret};
use skiff_netlink::Cidr;
use skiff_netlink::wireguard::{Key, Remote};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Above this rate, initiators must prove their address with a cookie.
const HANDSHAKES_PER_SECOND: u64 = 200;
/// Shorter than the protocol's 5 s, because two nodes never learn of a new key at the same time.
const HANDSHAKE_RETRY: Duration = Duration::from_secs(1);
/// boringtun uses the low byte of the session index.
const INDEXES: u32 = 1 << 24;

/// The WireGuard sessions with all peers.
#[derive(Default)]
pub struct Sessions {
    local_key: Option<LocalKey>,
    remotes: BTreeMap<Key, Remote>,
    by_range: BTreeMap<Cidr, Key>,
    by_node_ip: BTreeSet<(IpAddr, Key)>,
    by_index: BTreeMap<u32, Key>,
    sessions: BTreeMap<Key, Session>,
    last_index: u32,
}

struct LocalKey {
    private: StaticSecret,
    public: PublicKey,
    limiter: Arc<RateLimiter>,
}

struct Session {
    tunnel: Tunn,
    remote: Remote,
    index: u32,
    initiated_at: Option<Instant>,
}

impl Session {
    /// Returns whether there was a datagram to send. It is dropped if the socket is full.
    fn send(&self, socket: &UdpSocket, result: TunnResult<'_>) -> bool {
        let TunnResult::WriteToNetwork(datagram) = result else { return false };
        let _ = socket.send_to(datagram, self.remote.endpoint);
        true
    }

    fn is_up(&self) -> bool {
        self.tunnel.time_since_last_handshake().is_some()
    }

    /// Starts a handshake if one is due.
    fn initiate(&mut self, socket: &UdpSocket, buffer: &mut [u8]) {
        if !self.is_up() && self.initiated_at.is_none_or(|initiated_at| initiated_at.elapsed() >= HANDSHAKE_RETRY) {
            self.initiated_at = Some(Instant::now());
            let initiation = self.tunnel.format_handshake_initiation(buffer, true);
            self.send(socket, initiation);
        }
    }
}

impl Sessions {
    pub fn set_key(&mut self, private: Key) {
        let private = StaticSecret::from(private);
        let public = PublicKey::from(&private);
        if self.local_key.as_ref().is_none_or(|local_key| local_key.public != public) {
            self.local_key =
                Some(LocalKey { private, public, limiter: Arc::new(RateLimiter::new(&public, HANDSHAKES_PER_SECOND)) });
            self.sessions.clear();
        }
    }

    pub fn set_peers(&mut self, remotes: BTreeMap<Key, Remote>) {
        self.by_range =
            remotes.iter().flat_map(|(key, remote)| remote.allowed.iter().map(|range| (*range, *key))).collect();
        self.by_node_ip = remotes.iter().map(|(key, remote)| (remote.endpoint.ip(), *key)).collect();
        self.sessions.retain(|key, session| remotes.get(key) == Some(&session.remote));
        self.remotes = remotes;
    }

    /// The session for a key, created if needed. `None` for an unknown key.
    fn session_for(&mut self, key: Key) -> Option<&mut Session> {
        if !self.sessions.contains_key(&key) {
            let local_key = self.local_key.as_ref()?;
            let remote = self.remotes.get(&key)?.clone();
            let mut indexes = (1..INDEXES).map(|step| (self.last_index + step) % INDEXES);
            let index = indexes.find(|index| !self.by_index.contains_key(index))?;
            let tunnel =
                Tunn::new(local_key.private.clone(), key.into(), None, None, index, Some(local_key.limiter.clone()));
            self.last_index = index;
            self.by_index.insert(index, key);
            self.sessions.insert(key, Session { tunnel, remote, index, initiated_at: None });
        }
        self.sessions.get_mut(&key)
    }

    /// Encrypts and sends a local packet. `None` if no peer owns its destination.
    pub fn encrypt(&mut self, socket: &UdpSocket, packet: &[u8], buffer: &mut [u8]) -> Option<()> {
        let destination = Tunn::dst_address(packet)?;
        let (_, key) = self
            .by_range
            .range(..=Cidr::host(destination))
            .next_back()
            .filter(|(range, _)| range.contains(destination))?;
        let session = self.session_for(*key)?;
        session.initiate(socket, buffer);
        let encrypted = session.tunnel.encapsulate(packet, buffer);
        session.send(socket, encrypted);
        Some(())
    }

    /// Handles an incoming datagram. If it holds a packet with an allowed source, writes it to `buffer` and returns its
    /// length.
    pub fn decrypt(
        &mut self,
        socket: &UdpSocket,
        from: SocketAddr,
        datagram: &[u8],
        buffer: &mut [u8],
    ) -> Option<usize> {
        let sender = self.sender(socket, from, datagram, buffer);
        if let Some(session) = sender.and_then(|key| self.session_for(key)) {
            let is_allowed = |source: IpAddr| session.remote.allowed.iter().any(|range| range.contains(source));
            match session.tunnel.decapsulate(Some(from.ip()), datagram, buffer) {
                TunnResult::WriteToTunnelV4(packet, ip) => return is_allowed(ip.into()).then_some(packet.len()),
                TunnResult::WriteToTunnelV6(packet, ip) => return is_allowed(ip.into()).then_some(packet.len()),
                TunnResult::Err(_) => {}
                response => {
                    session.send(socket, response);
                    // Flush the packets queued during the handshake.
                    while session.is_up() {
                        let queued = session.tunnel.decapsulate(None, &[], buffer);
                        if !session.send(socket, queued) {
                            break;
                        }
                    }
                    return None;
                }
            }
        }

        // A peer that still uses an earlier process's session would take 15 s to notice, so start a handshake.
        let candidates = self.by_node_ip.range((from.ip(), [0; 32])..=(from.ip(), [u8::MAX; 32]));
        let candidates: Vec<_> = candidates.map(|(_, key)| *key).collect();
        if matches!(Tunn::parse_incoming_packet(datagram), Ok(Packet::PacketData(_))) {
            for key in candidates {
                self.session_for(key)?.initiate(socket, buffer);
            }
        }
        None
    }

    /// The key of the peer that a datagram claims to be from.
    fn sender(&self, socket: &UdpSocket, from: SocketAddr, datagram: &[u8], buffer: &mut [u8]) -> Option<Key> {
        let local_key = self.local_key.as_ref()?;
        let index = match local_key.limiter.verify_packet(Some(from.ip()), datagram, buffer) {
            Ok(Packet::HandshakeInit(initiation)) => {
                return Some(
                    parse_handshake_anon(&local_key.private, &local_key.public, &initiation).ok()?.peer_static_public,
                );
            }
            Ok(Packet::HandshakeResponse(response)) => response.receiver_idx,
            Ok(Packet::PacketCookieReply(cookie)) => cookie.receiver_idx,
            Ok(Packet::PacketData(data)) => data.receiver_idx,
            Err(TunnResult::WriteToNetwork(cookie)) => return socket.send_to(cookie, from).ok().and(None),
            Err(_) => return None,
        };
        self.by_index.get(&(index >> 8)).copied()
    }

    /// Runs the protocol timers and removes expired sessions.
    pub fn tick(&mut self, socket: &UdpSocket, buffer: &mut [u8]) {
        if let Some(local_key) = &self.local_key {
            local_key.limiter.reset_count();
        }
        self.sessions.retain(|_, session| {
            let timer_result = session.tunnel.update_timers(buffer);
            session.send(socket, timer_result);
            !session.tunnel.is_expired()
        });
        self.by_index.retain(|index, key| self.sessions.get(key).is_some_and(|session| session.index == *index));
    }
}
