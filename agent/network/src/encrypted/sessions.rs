//! Multi-peer WireGuard sessions on top of boringtun's single-peer state machine. Sessions are created on demand, so
//! idle peers without a keepalive cost nothing. A peer's endpoint follows its last authenticated packet.

use boringtun::noise::errors::WireGuardError;
use boringtun::noise::handshake::parse_handshake_anon;
use boringtun::noise::rate_limiter::RateLimiter;
use boringtun::noise::{Packet, Tunn, TunnResult};
use boringtun::x25519::{PublicKey, StaticSecret};
use skiff_netlink::Cidr;
use skiff_netlink::wireguard::{Key, PeerStatus, Remote};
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
/// The message type of a cookie reply, which neither proves nor requires a key.
const COOKIE_REPLY: u8 = 3;

/// The WireGuard sessions with all peers.
#[derive(Default)]
pub struct Sessions {
    local_key: Option<LocalKey>,
    remotes: BTreeMap<Key, Remote>,
    /// Endpoints that replace the configured ones. They outlive the sessions.
    learned: BTreeMap<Key, SocketAddr>,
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
    endpoint: Option<SocketAddr>,
    received_bytes: u64,
    index: u32,
    initiated_at: Option<Instant>,
}

impl Session {
    /// Returns whether there was a datagram to send. It is dropped if the socket is full.
    fn send(&self, socket: &UdpSocket, result: TunnResult<'_>) -> bool {
        let TunnResult::WriteToNetwork(datagram) = result else { return false };
        let _ = self.endpoint.map(|endpoint| socket.send_to(datagram, endpoint));
        true
    }

    /// Processes a datagram, and returns the length and source of the packet that it has put into `buffer`, if any.
    fn receive(
        &mut self,
        socket: &UdpSocket,
        from: SocketAddr,
        datagram: &[u8],
        buffer: &mut [u8],
    ) -> Result<Option<(usize, IpAddr)>, WireGuardError> {
        let result = match self.tunnel.decapsulate(Some(from.ip()), datagram, buffer) {
            TunnResult::Err(error) => return Err(error),
            TunnResult::WriteToNetwork(cookie) if cookie[0] == COOKIE_REPLY => {
                return Ok(socket.send_to(cookie, from).ok().and(None));
            }
            _ if datagram[0] == COOKIE_REPLY => return Ok(None),
            authenticated => authenticated,
        };
        self.endpoint = Some(from);
        self.received_bytes += datagram.len() as u64;

        match result {
            TunnResult::WriteToTunnelV4(packet, source) => return Ok(Some((packet.len(), source.into()))),
            TunnResult::WriteToTunnelV6(packet, source) => return Ok(Some((packet.len(), source.into()))),
            response => self.send(socket, response),
        };

        // Flush the packets queued during the handshake.
        while self.is_up() {
            let queued = self.tunnel.decapsulate(None, &[], buffer);
            if !self.send(socket, queued) {
                break;
            }
        }
        Ok(None)
    }

    fn is_up(&self) -> bool {
        self.tunnel.time_since_last_handshake().is_some()
    }

    /// Starts a handshake if one is due.
    fn initiate(&mut self, socket: &UdpSocket, buffer: &mut [u8]) {
        let is_due = |initiated_at: Instant| initiated_at.elapsed() >= HANDSHAKE_RETRY;
        if !self.is_up() && self.initiated_at.is_none_or(is_due) {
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
        self.by_node_ip = remotes.iter().filter_map(|(key, remote)| Some((remote.endpoint?.ip(), *key))).collect();

        let previous = std::mem::replace(&mut self.remotes, remotes);
        let settings = |remote: &Remote| (remote.endpoint, remote.keepalive_s);
        let is_unchanged = |key: &Key| self.remotes.get(key).map(settings) == previous.get(key).map(settings);
        self.sessions.retain(|key, _| is_unchanged(key));
        self.learned.retain(|key, _| is_unchanged(key));
    }

    pub fn set_endpoint(&mut self, key: Key, endpoint: SocketAddr) {
        if self.remotes.contains_key(&key) {
            self.learned.insert(key, endpoint);
            self.sessions.entry(key).and_modify(|session| session.endpoint = Some(endpoint));
        }
    }

    pub fn end_session(&mut self, key: Key) {
        self.sessions.remove(&key);
    }

    pub fn statuses(&self) -> BTreeMap<Key, PeerStatus> {
        let status =
            |session: &Session| PeerStatus { endpoint: session.endpoint, received_bytes: session.received_bytes };
        self.sessions.iter().map(|(key, session)| (*key, status(session))).collect()
    }

    /// The peer whose allowed IPs have the longest prefix for an address. Only the last address of a range is ever
    /// nested in another peer's, so that is the closest one below.
    fn owner_of(&self, ip: IpAddr) -> Option<Key> {
        let (range, key) = self.by_range.range(..=Cidr::host(ip)).next_back()?;
        range.contains(ip).then_some(*key)
    }

    /// The session for a key, created if needed. `None` for an unknown key.
    fn session_for(&mut self, key: Key) -> Option<&mut Session> {
        if !self.sessions.contains_key(&key) {
            let local_key = self.local_key.as_ref()?;
            let remote = self.remotes.get(&key)?;
            let endpoint = self.learned.get(&key).copied().or(remote.endpoint);
            let keepalive_s = Some(remote.keepalive_s).filter(|seconds| *seconds > 0 && endpoint.is_some());
            let mut indexes = (1..INDEXES).map(|step| (self.last_index + step) % INDEXES);
            let index = indexes.find(|index| !self.by_index.contains_key(index))?;
            let tunnel = Tunn::new(
                local_key.private.clone(),
                key.into(),
                None,
                keepalive_s,
                index,
                Some(local_key.limiter.clone()),
            );
            self.last_index = index;
            self.by_index.insert(index, key);
            self.sessions.insert(key, Session { tunnel, endpoint, received_bytes: 0, index, initiated_at: None });
        }
        self.sessions.get_mut(&key)
    }

    /// Encrypts and sends a local packet. `None` if no peer owns its destination, or its endpoint is unknown.
    pub fn encrypt(&mut self, socket: &UdpSocket, packet: &[u8], buffer: &mut [u8]) -> Option<()> {
        let key = self.owner_of(Tunn::dst_address(packet)?)?;
        let session = self.session_for(key).filter(|session| session.endpoint.is_some())?;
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
        if let Some(key) = sender
            && let Some(session) = self.session_for(key)
        {
            let previous_endpoint = session.endpoint;
            if let Ok(packet) = session.receive(socket, from, datagram, buffer) {
                if session.endpoint != previous_endpoint {
                    self.learned.insert(key, from);
                }
                return packet.filter(|(_, source)| self.owner_of(*source) == Some(key)).map(|(length, _)| length);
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

        let kept_open = self.remotes.iter().filter(|(_, remote)| remote.keepalive_s > 0 && remote.endpoint.is_some());
        let missing: Vec<_> = kept_open.map(|(key, _)| *key).filter(|key| !self.sessions.contains_key(key)).collect();
        for key in missing {
            if let Some(session) = self.session_for(key) {
                session.initiate(socket, buffer);
            }
        }

        self.sessions.retain(|_, session| {
            let timer_result = session.tunnel.update_timers(buffer);
            session.send(socket, timer_result);
            !session.tunnel.is_expired()
        });
        self.by_index.retain(|index, key| self.sessions.get(key).is_some_and(|session| session.index == *index));
    }
}
