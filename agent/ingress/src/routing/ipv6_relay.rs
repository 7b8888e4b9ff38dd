//! A published port that the proxy accepts over IPv6, because the kernel cannot forward that to a pod's IPv4 address.

use skiff_routing::{
    Action, Attachment, Listener, Match, Port, Protocol, Route, Rule, Socket, Target, WeightedBackend,
};

/// It is served like a Gateway's TCP or UDP listener with one route.
#[derive(Clone, Debug, PartialEq)]
pub struct Ipv6Relay {
    pub namespace: String,
    pub service: String,
    pub socket: Socket,
}

impl Ipv6Relay {
    pub(super) fn listener(&self) -> Listener {
        let protocol = if self.socket.is_udp { Protocol::Udp } else { Protocol::Tcp };
        Listener { port: self.socket.port, protocol, ..Listener::default() }
    }

    pub(super) fn route(&self) -> Route {
        let Socket { port, is_udp } = self.socket;
        let target = Target {
            namespace: self.namespace.clone(),
            service: self.service.clone(),
            port: if is_udp { Port::Udp(port) } else { Port::Number(port) },
        };
        let action = Action {
            source: format!("Service {}/{}", self.namespace, self.service),
            shares: vec![WeightedBackend { weight: 1, target: Some(target), ..WeightedBackend::default() }],
            ..Action::default()
        };

        let attachment = Attachment { port, is_udp, hosts: vec![String::new()], ..Attachment::default() };
        Route { since: 0, attachments: vec![attachment], rules: vec![Rule { matches: vec![Match::default()], action }] }
    }
}
