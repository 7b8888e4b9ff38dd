//! What an object may name: Secrets and Services of its own namespace, and of another whose ReferenceGrant says so. Without that nothing tells whether they are there.

use super::verdict::{GROUP, Verdict, fault};
use serde_json::Value;
use skiff_api::meta::{list_at, str_at};
use skiff_routing::{Port, Target};
use skiff_view::{Key, Purpose, View};

/// Who names something.
pub struct Referrer<'v> {
    pub view: &'v View,
    pub kind: &'static str,
    pub key: &'v Key,
}

impl Referrer<'_> {
    /// `other_kind`: the reason for a reference to anything but `kind`.
    fn resolve(&self, reference: &Value, kind: &str, other_kind: &'static str) -> Verdict<Key> {
        let own = self.key.namespace.as_str();
        let key = Key::new(reference["namespace"].as_str().unwrap_or(own), str_at(reference, &["name"]));
        let is_of_kind =
            |one: &Value| str_at(one, &["group"]).is_empty() && one["kind"].as_str().unwrap_or(kind) == kind;
        if !is_of_kind(reference) {
            return fault(other_kind, format!("{key} is not named as a {kind}, and nothing else is supported"));
        }
        let is_from = |from: &Value| from["group"] == GROUP && from["kind"] == self.kind && from["namespace"] == own;
        let is_to = |to: &Value| is_of_kind(to) && (to["name"].is_null() || to["name"] == key.name);
        let grants =
            |spec: &Value| list_at(spec, &["from"]).iter().any(is_from) && list_at(spec, &["to"]).iter().any(is_to);
        if key.namespace != own
            && !self.view.reference_grants.namespace(&key.namespace).any(|(_, one)| grants(&one.json["spec"]))
        {
            return fault(
                "RefNotPermitted",
                format!("the {kind} {key} needs a ReferenceGrant beside it, for {}s of {own}", self.kind),
            );
        }
        Ok(key)
    }

    /// `NAMESPACE/NAME`.
    pub fn secret(&self, reference: &Value) -> Verdict<String> {
        let key = self.resolve(reference, "Secret", "InvalidCertificateRef")?;
        match self.view.secrets.get(&key).map(|secret| &secret.purpose) {
            Some(Purpose::Certificate) => Ok(key.to_string()),
            _ => fault("InvalidCertificateRef", format!("there is no Secret {key} with PEM in tls.crt and tls.key")),
        }
    }

    pub fn speaks_http(&self) -> bool {
        matches!(self.kind, "HTTPRoute" | "GRPCRoute")
    }

    pub fn service(&self, reference: &Value) -> Verdict<Target> {
        let (key, number) = (self.resolve(reference, "Service", "InvalidKind")?, &reference["port"]);
        let spec = self.view.services.get(&key).and_then(|service| service.spec.as_ref());
        if spec.is_some_and(|spec| spec.type_.as_deref() == Some("ExternalName")) {
            return fault(
                "InvalidKind",
                format!("the Service {key} is an ExternalName; only one with endpoints is supported"),
            );
        }
        let mut ports = spec.into_iter().flat_map(|spec| spec.ports.iter().flatten());
        let Some(port) = ports.find(|one| *number == one.port && one.protocol.as_deref().is_none_or(|is| is == "TCP"))
        else {
            return fault("BackendNotFound", format!("there is no Service {key} with the TCP port {number}"));
        };
        let is_wanted = matches!(port.app_protocol.as_deref(), Some("https" | "kubernetes.io/wss"));
        if self.speaks_http() && (is_wanted || has_tls_policy(self.view, &key, port.name.as_deref())) {
            return fault(
                "UnsupportedProtocol",
                format!("the Service {key} wants TLS, which is not spoken to pods; use a TLSRoute"),
            );
        }
        Ok(Target { namespace: key.namespace, service: key.name, port: Port::Number(port.port as u16) })
    }
}

fn has_tls_policy(view: &View, service: &Key, port: Option<&str>) -> bool {
    let policies = view.backend_tls_policies.namespace(&service.namespace);
    policies.flat_map(|(_, policy)| list_at(&policy.json, &["spec", "targetRefs"])).any(|target| {
        let is_for_port = target["sectionName"].as_str().is_none_or(|named| Some(named) == port);
        target["kind"] == "Service" && target["name"] == service.name && is_for_port
    })
}
