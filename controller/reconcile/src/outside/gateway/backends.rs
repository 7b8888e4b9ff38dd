//! The Services that one route names: whether it may, which port is meant, and whether TLS is spoken to it.

use super::policies;
use super::references::Referrer;
use super::verdict::{Verdict, fault};
use serde_json::Value;
use skiff_routing::{BackendTls, Port, Target};
use skiff_view::Key;
use std::collections::BTreeSet;

pub struct Backends<'r> {
    pub from: &'r Referrer<'r>,
    /// Whether nodes speak to them, and not the clients themselves: only then is it for nodes to add TLS.
    pub has_policies: bool,
    /// What is named and not to be had.
    pub resolved: Verdict,
    /// Those whose policies count for this route.
    pub services: BTreeSet<Key>,
}

impl Backends<'_> {
    /// None where it is not to be had, and `resolved` says why.
    pub fn find(&mut self, reference: &Value) -> Option<(Target, Option<BackendTls>)> {
        self.service(reference).map_err(|why| self.resolved = Err(why)).ok()
    }

    fn service(&mut self, reference: &Value) -> Verdict<(Target, Option<BackendTls>)> {
        let (view, is_udp) = (self.from.view, self.from.kind == "UDPRoute");
        let (key, number) = (self.from.resolve(reference, "Service", "InvalidKind")?, &reference["port"]);
        if self.has_policies {
            self.services.insert(key.clone());
        }
        let spec = view.services.get(&key).and_then(|service| service.spec.as_ref());
        if spec.is_some_and(|spec| spec.type_.as_deref() == Some("ExternalName")) {
            let words = format!("the Service {key} is an ExternalName; only one with endpoints is supported");
            return fault("InvalidKind", words);
        }
        let protocol = if is_udp { "UDP" } else { "TCP" };
        let mut ports = spec.into_iter().flat_map(|spec| spec.ports.iter().flatten());
        let Some(port) = ports.find(|one| *number == one.port && one.protocol.as_deref().unwrap_or("TCP") == protocol)
        else {
            return fault("BackendNotFound", format!("there is no Service {key} with the {protocol} port {number}"));
        };
        let policy = policies::of_port(view, &key, port.name.as_deref()).filter(|_| self.has_policies);
        let tls = policy.map(|policy| {
            policies::demands(view, policy, &mut Ok(())).or_else(|why| {
                let words = format!("the BackendTLSPolicy {} cannot be followed: {}", policy.identity.key, why.message);
                fault("UnsupportedProtocol", words)
            })
        });
        let is_wanted = matches!(port.app_protocol.as_deref(), Some("https" | "kubernetes.io/wss"));
        if self.from.speaks_http() && is_wanted && tls.is_none() {
            let words = format!("the Service {key} wants TLS; say by a BackendTLSPolicy whose certificates to believe");
            return fault("UnsupportedProtocol", words);
        }
        let port = if is_udp { Port::Udp(port.port as u16) } else { Port::Number(port.port as u16) };
        Ok((Target { namespace: key.namespace, service: key.name, port }, tls.transpose()?))
    }
}
