//! Resolves a Gateway API route's backend Services: ReferenceGrant, port and backend TLS.

use super::policies;
use super::references::Referrer;
use super::verdict::{Verdict, fault};
use skiff_json::Value;
use skiff_routing::{BackendTls, Port, Target};
use skiff_view::Key;
use std::collections::BTreeSet;

pub struct Backends<'r> {
    pub from: &'r Referrer<'r>,
    /// Whether BackendTLSPolicies apply. They do only if the proxy, not the client, originates the connection's
    /// protocol.
    pub has_policies: bool,
    /// The error for an unresolvable reference.
    pub resolved: Verdict,
    /// The Services whose policies apply to this route.
    pub services: BTreeSet<Key>,
}

impl Backends<'_> {
    /// Returns None if the reference is unresolvable, and records the reason in `resolved`.
    pub fn find(&mut self, reference: &Value) -> Option<(Target, Option<BackendTls>)> {
        match self.service(reference) {
            Ok(backend) => Some(backend),
            Err(error) => {
                self.resolved = Err(error);
                None
            }
        }
    }

    fn service(&mut self, reference: &Value) -> Verdict<(Target, Option<BackendTls>)> {
        let view = self.from.view;
        let is_udp = self.from.kind == "UDPRoute";
        let key = self.from.resolve(reference, "Service", "InvalidKind")?;
        let number = &reference["port"];
        if self.has_policies {
            self.services.insert(key.clone());
        }

        let spec = view.services.get(&key).and_then(|service| service.spec.as_ref());
        if spec.is_some_and(|spec| spec.type_.as_deref() == Some("ExternalName")) {
            let message =
                format!("the Service {key} is of type ExternalName; only Services with endpoints are supported");
            return fault("InvalidKind", message);
        }

        let protocol = if is_udp { "UDP" } else { "TCP" };
        let mut ports = spec.into_iter().flat_map(|spec| spec.ports.iter().flatten());
        let Some(port) =
            ports.find(|port| *number == port.port && port.protocol.as_deref().unwrap_or("TCP") == protocol)
        else {
            return fault("BackendNotFound", format!("Service {key} with {protocol} port {number} not found"));
        };

        let policy = policies::for_port(view, &key, port.name.as_deref()).filter(|_| self.has_policies);
        let tls = policy.map(|policy| {
            policies::backend_tls(view, policy, &mut Ok(())).or_else(|error| {
                let message = format!("the BackendTLSPolicy {} is invalid: {}", policy.identity.key, error.message);
                fault("UnsupportedProtocol", message)
            })
        });
        let requires_tls = matches!(port.app_protocol.as_deref(), Some("https" | "kubernetes.io/wss"));
        if self.from.is_http() && requires_tls && tls.is_none() {
            let message = format!("the Service {key} requires TLS; add a BackendTLSPolicy with the CAs to trust");
            return fault("UnsupportedProtocol", message);
        }

        let port = if is_udp { Port::Udp(port.port as u16) } else { Port::Number(port.port as u16) };
        Ok((Target { namespace: key.namespace, service: key.name, port }, tls.transpose()?))
    }
}
