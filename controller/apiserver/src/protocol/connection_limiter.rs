//! Limits open connections and TLS handshakes on the API port, in total and per source. Some capacity is reserved for
//! clients with a certificate, so agents, servers and administrators can still connect during a flood.

use crate::config::limits::ApiLimits;
use skiff_daemon::limiter::{Limiter, Slot, source_of};
use std::net::IpAddr;

/// The connection limits of one listener. Clones share the counts.
#[derive(Clone, Debug)]
pub struct ConnectionLimiter {
    open: Limiter,
    handshakes: Limiter,
    anonymous: Limiter,
}

/// The slots of an accepted connection, released on drop.
#[derive(Debug)]
pub struct ConnectionPermit {
    _open: Slot,
    handshake: Option<Slot>,
    anonymous: Option<Slot>,
    anonymous_limit: Limiter,
    address: IpAddr,
}

impl ConnectionLimiter {
    pub fn new(limits: &ApiLimits) -> ConnectionLimiter {
        ConnectionLimiter {
            open: Limiter::new("API connections", limits.connections, limits.connections_per_source),
            handshakes: Limiter::new("TLS handshakes", limits.handshakes, limits.handshakes_per_source),
            anonymous: Limiter::new(
                "API connections without a client certificate",
                limits.anonymous_connections(),
                usize::MAX,
            ),
        }
    }

    /// Accepts a connection, or returns `None` if a limit is reached.
    pub fn admit(&self, peer: IpAddr) -> Option<ConnectionPermit> {
        Some(ConnectionPermit {
            _open: self.open.try_acquire(source_of(peer))?,
            handshake: Some(self.handshakes.try_acquire(source_of(peer))?),
            anonymous: None,
            anonymous_limit: self.anonymous.clone(),
            address: peer.to_canonical(),
        })
    }
}

impl ConnectionPermit {
    pub fn source(&self) -> PeerSource {
        PeerSource { network: source_of(self.address), address: self.address }
    }

    /// Records the end of the handshake. Returns false if the client has no certificate and too many others have none.
    pub fn finish_handshake(&mut self, has_certificate: bool) -> bool {
        self.handshake = None;
        if !has_certificate && self.anonymous.is_none() {
            self.anonymous = self.anonymous_limit.try_acquire(source_of(self.address));
        }
        has_certificate || self.anonymous.is_some()
    }
}

/// The source of a request, stored in its extensions.
#[derive(Clone, Copy, Debug)]
pub struct PeerSource {
    /// The IPv4 address or IPv6 /64 prefix to which per-source limits apply.
    pub network: IpAddr,
    pub address: IpAddr,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limiter() -> ConnectionLimiter {
        let limits = ApiLimits {
            connections: 5,
            connections_per_source: 3,
            handshakes: 4,
            handshakes_per_source: 2,
            ..ApiLimits::default()
        };
        ConnectionLimiter::new(&limits)
    }

    #[test]
    fn one_source_cannot_take_all_slots() {
        let limiter = limiter();
        let admit = |text: &str| limiter.admit(text.parse().unwrap());
        let mut first = admit("192.0.2.1").unwrap();
        let mut second = admit("::ffff:192.0.2.1").unwrap();

        assert!(admit("192.0.2.1").is_none(), "two handshakes are in progress");
        assert!(first.finish_handshake(true) && first.finish_handshake(true) && second.finish_handshake(true));

        let mut third = admit("192.0.2.1").unwrap();
        assert!(third.finish_handshake(true));
        assert!(admit("192.0.2.1").is_none(), "three are open");

        let other = (admit("2001:db8::1").unwrap(), admit("2001:db8::2").unwrap());
        assert!(admit("2001:db8::3").is_none(), "a network is one source");
        assert!(admit("192.0.2.2").is_none(), "five connections are open in total");

        drop((first, second, third, other));
        assert_eq!([&limiter.open, &limiter.handshakes, &limiter.anonymous].map(Limiter::in_use), [0; 3]);
    }

    #[test]
    fn reserves_slots_for_clients_with_certificates() {
        let limiter = ConnectionLimiter::new(&ApiLimits { connections: 8, ..ApiLimits::default() });
        let connect = |certified: bool| {
            let mut permit = limiter.admit("192.0.2.1".parse().unwrap())?;
            permit.finish_handshake(certified).then_some(permit)
        };

        let mut anonymous: Vec<ConnectionPermit> = (0..6).map_while(|_| connect(false)).collect();
        assert!(anonymous.len() == 6 && connect(false).is_none());

        let authenticated = (connect(true).unwrap(), connect(true).unwrap());
        assert!(connect(true).is_none(), "eight are open");
        anonymous.pop();
        anonymous.push(connect(false).unwrap());
        drop((anonymous, authenticated));

        assert_eq!([&limiter.open, &limiter.handshakes, &limiter.anonymous].map(Limiter::in_use), [0; 3]);
    }
}
