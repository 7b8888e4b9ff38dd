//! Opens the API and Raft ports to the other servers in the host's default-deny firewall.
//!
//! The server does this itself because it may have no agent, or one that has not joined yet.

use crate::ServerState;
use std::net::SocketAddr;

pub fn open(server: &ServerState) -> anyhow::Result<()> {
    let options = &server.options;
    let store = server.store.clone();
    let Some(open_firewall) = options.host.open_firewall else { return Ok(()) };
    let own_address = options.advertise;
    let peers = move || {
        let members = store.members().into_iter().filter_map(|member| member.peer_addr.parse::<SocketAddr>().ok());
        Some(members.map(|address| address.ip()).filter(|ip| *ip != own_address && !ip.is_loopback()).collect())
    };
    open_firewall([options.listen.port(), options.peer_port], Box::new(peers))
}
