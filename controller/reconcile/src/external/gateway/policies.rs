//! BackendTLSPolicy selection and parsing for a Service port.
//!
//! A policy that names the port takes precedence over one for the entire Service, then the older, then the first by
//! name. An invalid policy still applies, so nothing is sent in plaintext.

use super::references::Referrer;
use super::verdict::{Verdict, fault, read, since};
use serde::Deserialize;
use skiff_json::{Map, Value};
use skiff_routing::{AltName, Authorities, BackendTls};
use skiff_types::meta::{list_at, str_at};
use skiff_view::{Document, Key, View};

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct PolicySpec {
    #[serde(rename = "targetRefs")]
    _target_refs: Value,
    validation: ValidationSpec,
    #[serde(default)]
    options: Map,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct ValidationSpec {
    ca_certificate_refs: Vec<Value>,
    #[serde(rename = "wellKnownCACertificates")]
    well_known: String,
    hostname: String,
    subject_alt_names: Vec<NameSpec>,
}

#[derive(Deserialize)]
#[serde(tag = "type", deny_unknown_fields)]
enum NameSpec {
    Hostname {
        hostname: String,
    },
    #[serde(rename = "URI")]
    Uri {
        uri: String,
    },
}

/// The Services that a policy targets, each with a port name or None for all ports.
pub fn targets(policy: &Document) -> impl Iterator<Item = (Key, Option<&str>)> {
    let references = list_at(&policy.json, &["spec", "targetRefs"]).iter();
    let services = references.filter(|target| target["kind"] == "Service" && str_at(target, &["group"]).is_empty());
    services.map(|target| {
        (Key::new(&policy.identity.key.namespace, str_at(target, &["name"])), target["sectionName"].as_str())
    })
}

/// The oldest policy with exactly this target.
fn oldest<'v>(view: &'v View, service: &'v Key, section: Option<&str>) -> Option<&'v Document> {
    let policies = view.backend_tls_policies.namespace(&service.namespace).map(|(_, policy)| &**policy);
    let candidates = policies
        .filter(|policy| targets(policy).any(|(key, target_section)| key == *service && target_section == section));
    candidates.min_by_key(|policy| (since(policy), &policy.identity.key.name))
}

pub fn for_port<'v>(view: &'v View, service: &'v Key, port: Option<&str>) -> Option<&'v Document> {
    oldest(view, service, port).or_else(|| oldest(view, service, None))
}

/// Whether a policy is the effective one for one of its [`targets`].
pub fn check_effective(view: &View, policy: &Document, service: &Key, section: Option<&str>) -> Verdict {
    let spec = view.services.get(service).and_then(|service| service.spec.as_ref());
    let mut ports = spec.into_iter().flat_map(|spec| spec.ports.iter().flatten());
    if !ports.any(|port| section.is_none() || port.name.as_deref() == section) {
        let port_suffix = section.map(|name| format!(" with a port named {name}")).unwrap_or_default();
        return fault("TargetNotFound", format!("Service {service}{port_suffix} not found"));
    }
    match oldest(view, service, section)
        .map(|oldest_policy| &oldest_policy.identity.key)
        .filter(|key| **key != policy.identity.key)
    {
        Some(oldest_policy) => fault("Conflicted", format!("the older policy {oldest_policy} has the same target")),
        None => Ok(()),
    }
}

/// Parses a policy. Unresolvable CA references are recorded in `resolved`.
pub fn backend_tls(view: &View, policy: &Document, resolved: &mut Verdict) -> Verdict<BackendTls> {
    let spec: PolicySpec = read(&policy.json["spec"]).or_else(|error| fault("Invalid", error.message))?;
    let ValidationSpec { ca_certificate_refs, well_known, hostname, subject_alt_names } = spec.validation;
    if !spec.options.is_empty() {
        return fault("Invalid", "options are not supported; remove them");
    }
    if hostname.is_empty() {
        return fault("Invalid", "validation.hostname is missing");
    }

    let authorities = match (well_known.as_str(), ca_certificate_refs.is_empty()) {
        ("System", true) => Authorities::System,
        ("", false) => {
            let referrer = Referrer { view, kind: "BackendTLSPolicy", key: &policy.identity.key };
            let ca_names;
            (ca_names, *resolved) = referrer.authorities(&ca_certificate_refs, "InvalidKind");
            if ca_names.is_empty() {
                return fault("NoValidCACertificate", "none of its caCertificateRefs can be resolved");
            }
            Authorities::Named(ca_names)
        }
        _ => return fault("Invalid", "set either caCertificateRefs or wellKnownCACertificates: System"),
    };

    let names = subject_alt_names.into_iter().map(|name| match name {
        NameSpec::Hostname { hostname } => AltName::Host(hostname),
        NameSpec::Uri { uri } => AltName::Uri(uri),
    });
    let names: Vec<_> = names.collect();
    let names = if names.is_empty() { vec![AltName::Host(hostname.clone())] } else { names };
    Ok(BackendTls { hostname, names, authorities })
}
