//! Resolves references to Secrets, ConfigMaps and Services. Another namespace requires a ReferenceGrant, and without
//! one nothing reveals whether the object exists.

use super::verdict::{GROUP, Verdict, fault, read};
use skiff_json::Value;
use skiff_objects::requirement::{Labels, Selector};
use skiff_types::meta::{list_at, str_at};
use skiff_view::{Key, Purpose, View};
use x509_parser::pem::Pem;

/// The object that holds a reference.
pub struct Referrer<'v> {
    pub view: &'v View,
    pub kind: &'static str,
    pub key: &'v Key,
}

impl Referrer<'_> {
    /// `other_kind` is the condition reason for a reference to anything but `kind`.
    pub fn resolve(&self, reference: &Value, kind: &str, other_kind: &'static str) -> Verdict<Key> {
        let own_namespace = self.key.namespace.as_str();
        let key = Key::new(reference["namespace"].as_str().unwrap_or(own_namespace), str_at(reference, &["name"]));
        let is_of_kind =
            |target: &Value| str_at(target, &["group"]).is_empty() && target["kind"].as_str().unwrap_or(kind) == kind;
        if !is_of_kind(reference) {
            return fault(other_kind, format!("{key} is not a reference to a {kind}, the only supported kind"));
        }

        let is_from =
            |from: &Value| from["group"] == GROUP && from["kind"] == self.kind && from["namespace"] == own_namespace;
        let is_to = |to: &Value| is_of_kind(to) && (to["name"].is_null() || to["name"] == key.name);
        let permits =
            |spec: &Value| list_at(spec, &["from"]).iter().any(is_from) && list_at(spec, &["to"]).iter().any(is_to);
        if key.namespace != own_namespace
            && !self.view.reference_grants.namespace(&key.namespace).any(|(_, grant)| permits(&grant.json["spec"]))
        {
            return fault(
                "RefNotPermitted",
                format!(
                    "the {kind} {key} needs a ReferenceGrant in its namespace for {}s in {own_namespace}",
                    self.kind
                ),
            );
        }
        Ok(key)
    }

    /// Returns `NAMESPACE/NAME`. `reason` is used for every error except a missing grant.
    pub fn secret(&self, reference: &Value, reason: &'static str) -> Verdict<String> {
        let key = self.resolve(reference, "Secret", reason)?;
        match self.view.secrets.get(&key).map(|secret| &secret.purpose) {
            Some(Purpose::Certificate) => Ok(key.to_string()),
            _ => fault(reason, format!("Secret {key} with PEM data in tls.crt and tls.key not found")),
        }
    }

    pub fn is_http(&self) -> bool {
        matches!(self.kind, "HTTPRoute" | "GRPCRoute")
    }

    /// The referenced ConfigMaps that contain a certificate, as `NAMESPACE/NAME`, and the error for any other.
    pub fn authorities(&self, references: &[Value], other_kind: &'static str) -> (Vec<String>, Verdict) {
        let mut resolved = Ok(());
        let outcomes = references.iter().map(|reference| {
            let key = self.resolve(reference, "ConfigMap", other_kind)?;
            if self.view.config_maps.get(&key).and_then(|map| map.ca.as_deref()).is_some_and(has_certificate) {
                Ok(key.to_string())
            } else {
                fault("InvalidCACertificateRef", format!("ConfigMap {key} with a certificate in ca.crt not found"))
            }
        });

        let mut names = Vec::new();
        for outcome in outcomes {
            match outcome {
                Ok(name) => names.push(name),
                Err(error) => resolved = Err(error),
            }
        }
        (names, resolved)
    }

    /// Whether its namespace is in `owner`'s `allowed` namespaces. `default` applies if `from` is unset.
    pub fn is_allowed_by(&self, allowed: &Value, default: &str, owner: &Key) -> bool {
        let is_selected = || {
            let labels = self.view.namespaces.get(&Key::new("", &self.key.namespace))?.metadata.labels.as_ref()?;
            Some(Selector::of(&read(allowed.get("selector")?).ok()?, &Labels::new(), None, None).matches(labels))
        };
        match allowed["from"].as_str().unwrap_or(default) {
            "Same" => owner.namespace == self.key.namespace,
            "Selector" => is_selected() == Some(true),
            other => other == "All",
        }
    }
}

fn has_certificate(pem: &str) -> bool {
    let mut blocks = Pem::iter_from_buffer(pem.as_bytes()).map_while(Result::ok);
    blocks.any(|block| block.label == "CERTIFICATE" && block.parse_x509().is_ok())
}

/// The kind and key of a parent reference in the object `child`. None for another API group.
pub fn parent<'r>(reference: &'r Value, child: &Key) -> Option<(&'r str, Key)> {
    let key = Key::new(reference["namespace"].as_str().unwrap_or(&child.namespace), str_at(reference, &["name"]));
    (reference["group"].as_str().unwrap_or(GROUP) == GROUP)
        .then(|| (reference["kind"].as_str().unwrap_or("Gateway"), key))
}
