//! Loopback ports for servers that a test starts as processes, and for addresses at which nothing may listen.

use anyhow::bail;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::Mutex;

/// These are below the ephemeral range, so the kernel assigns none to a client or to a listener on port 0.
const PORTS: Range<u16> = 21_000..32_000;

/// Returns an unused TCP port, which stays reserved while this process runs, also across a server's restart.
pub fn reserve_port() -> anyhow::Result<u16> {
    static RESERVATIONS: Mutex<Vec<UdpSocket>> = Mutex::new(Vec::new());

    // The UDP port of the same number is the reservation, which tests in other processes respect.
    for port in PORTS {
        let Ok(reservation) = UdpSocket::bind((Ipv4Addr::LOCALHOST, port)) else { continue };
        if TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok() {
            RESERVATIONS.lock().expect("no thread panics while it holds the lock").push(reservation);
            return Ok(port);
        }
    }

    bail!("no port in {PORTS:?} is free")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn reserved_ports_differ_and_can_be_bound() {
        let ports: BTreeSet<u16> = (0..300).map(|_| reserve_port().unwrap()).collect();

        assert_eq!(ports.len(), 300);
        for port in ports {
            TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
        }
    }
}
