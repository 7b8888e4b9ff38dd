//! Who may come in at the API's port at all: so many connections and handshakes in whole, and so many from one source, so that nobody can take all of them. A part
//! is kept for those who showed a certificate: agents, servers and administrators come in when the rest is taken.

use crate::bounds::Bounds;
use skiff_daemon::limiter::{Limiter, Slot, source_of};
use std::net::IpAddr;

/// The connection limits of one listener. Clones share the counts.
#[derive(Clone, Debug)]
pub struct Gate {
    open: Limiter,
    handshakes: Limiter,
    anonymous: Limiter,
}

/// The slots of an accepted connection, released on drop.
#[derive(Debug)]
pub struct Pass {
    _open: Slot,
    handshake: Option<Slot>,
    anonymous: Option<Slot>,
    anonymous_limit: Limiter,
    address: IpAddr,
}

impl Gate {
    pub fn new(bounds: &Bounds) -> Gate {
        Gate {
            open: Limiter::new("API connections", bounds.connections, bounds.connections_per_source),
            handshakes: Limiter::new("TLS handshakes", bounds.handshakes, bounds.handshakes_per_source),
            anonymous: Limiter::new("API connections without a client certificate", bounds.strangers(), usize::MAX),
        }
    }

    /// Accepts a connection, or returns `None` if a limit is reached.
    pub fn enter(&self, from: IpAddr) -> Option<Pass> {
        Some(Pass {
            _open: self.open.try_acquire(source_of(from))?,
            handshake: Some(self.handshakes.try_acquire(source_of(from))?),
            anonymous: None,
            anonymous_limit: self.anonymous.clone(),
            address: from.to_canonical(),
        })
    }
}

impl Pass {
    pub fn source(&self) -> PeerSource {
        PeerSource { network: source_of(self.address), address: self.address }
    }

    /// Records the end of the handshake. Returns false if the client has no certificate and too many others have none.
    pub fn shaken(&mut self, certified: bool) -> bool {
        self.handshake = None;
        if !certified && self.anonymous.is_none() {
            self.anonymous = self.anonymous_limit.try_acquire(source_of(self.address));
        }
        certified || self.anonymous.is_some()
    }
}

/// Where a request comes from, in its extensions.
#[derive(Clone, Copy, Debug)]
pub struct PeerSource {
    /// An IPv4 address, or the network (64 bits) of an IPv6 address: who is counted as one.
    pub network: IpAddr,
    pub address: IpAddr,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gate() -> Gate {
        let few = Bounds {
            connections: 5,
            connections_per_source: 3,
            handshakes: 4,
            handshakes_per_source: 2,
            ..Bounds::default()
        };
        Gate::new(&few)
    }

    #[test]
    fn nobody_takes_all() {
        let gate = gate();
        let from = |text: &str| gate.enter(text.parse().unwrap());
        let mut first = from("192.0.2.1").unwrap();
        let mut second = from("::ffff:192.0.2.1").unwrap();
        assert!(from("192.0.2.1").is_none(), "two handshakes are under way");
        assert!(first.shaken(true) && first.shaken(true) && second.shaken(true));
        let mut third = from("192.0.2.1").unwrap();
        assert!(third.shaken(true));
        assert!(from("192.0.2.1").is_none(), "three are open");
        let other = (from("2001:db8::1").unwrap(), from("2001:db8::2").unwrap());
        assert!(from("2001:db8::3").is_none(), "a network is one source");
        assert!(from("192.0.2.2").is_none(), "five are open in whole");
        drop((first, second, third, other));
        assert_eq!([&gate.open, &gate.handshakes, &gate.anonymous].map(Limiter::in_use), [0; 3]);
    }

    #[test]
    fn some_places_are_for_those_who_showed_a_certificate() {
        let gate = Gate::new(&Bounds { connections: 8, ..Bounds::default() });
        let come = |certified: bool| {
            let mut pass = gate.enter("192.0.2.1".parse().unwrap())?;
            pass.shaken(certified).then_some(pass)
        };
        let mut strangers: Vec<Pass> = (0..6).map_while(|_| come(false)).collect();
        assert!(strangers.len() == 6 && come(false).is_none());
        let known = (come(true).unwrap(), come(true).unwrap());
        assert!(come(true).is_none(), "eight are open");
        strangers.pop();
        strangers.push(come(false).unwrap());
        drop((strangers, known));
        assert_eq!([&gate.open, &gate.handshakes, &gate.anonymous].map(Limiter::in_use), [0; 3]);
    }
}
