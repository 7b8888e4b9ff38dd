//! What a Gateway says for all of its listeners, those of its ListenerSets too: at which addresses they are, which clients may come, and what pods are shown.

use super::references::Referrer;
use super::verdict::{Fault, Verdict, fault, read};
use serde::Deserialize;
use serde_json::Value;
use skiff_api::meta::{list_at, str_at};
use std::collections::BTreeMap;
use std::net::IpAddr;

#[derive(Clone, Default)]
pub struct Settings {
    /// None: those of all nodes.
    pub addresses: Vec<IpAddr>,
    /// `NAMESPACE/NAME`.
    pub client_secret: Option<Verdict<String>>,
    default: Option<Clients>,
    by_port: BTreeMap<u16, Option<Clients>>,
}

/// What is asked of the clients of HTTPS listeners.
#[derive(Clone)]
pub struct Clients {
    /// Those that are to be had.
    pub authorities: Vec<String>,
    pub resolved: Verdict,
    /// Who has no certificate of these is let in all the same.
    pub is_lax: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct TlsSpec {
    backend: BackendSpec,
    frontend: FrontendSpec,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct BackendSpec {
    client_certificate_ref: Option<Value>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct FrontendSpec {
    default: ClientsSpec,
    per_port: Vec<PortSpec>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PortSpec {
    port: u16,
    tls: ClientsSpec,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct ClientsSpec {
    validation: Option<ValidationSpec>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct ValidationSpec {
    ca_certificate_refs: Vec<Value>,
    mode: Option<Mode>,
}

#[derive(Deserialize, PartialEq)]
enum Mode {
    AllowValidOnly,
    AllowInsecureFallback,
}

impl Settings {
    pub fn of(from: &Referrer<'_>, spec: &Value) -> Verdict<Settings> {
        for (field, value) in spec.as_object().into_iter().flatten() {
            match field.as_str() {
                "gatewayClassName" | "listeners" | "addresses" | "allowedListeners" | "tls" => {}
                "infrastructure" => without_parameters(value)?,
                _ => return fault("Invalid", format!("spec.{field} is not supported; leave it out")),
            }
        }
        let tls = read::<Option<TlsSpec>>(&spec["tls"])
            .or_else(|why| fault("Invalid", format!("spec.tls: {}", why.message)))?;
        let TlsSpec { backend, frontend } = tls.unwrap_or_default();
        let clients = |spec: &ClientsSpec| {
            let ValidationSpec { ca_certificate_refs, mode } = spec.validation.as_ref()?;
            let (authorities, resolved) = from.authorities(ca_certificate_refs, "InvalidCACertificateKind");
            Some(Clients { authorities, resolved, is_lax: *mode == Some(Mode::AllowInsecureFallback) })
        };
        let own = backend.client_certificate_ref.map(|one| from.secret(&one, "InvalidClientCertificateRef"));
        Ok(Settings {
            addresses: addresses(list_at(spec, &["addresses"]))?,
            client_secret: own,
            default: clients(&frontend.default),
            by_port: frontend.per_port.iter().map(|one| (one.port, clients(&one.tls))).collect(),
        })
    }

    pub fn clients(&self, port: u16) -> Option<&Clients> {
        self.by_port.get(&port).unwrap_or(&self.default).as_ref()
    }

    pub fn is_lax(&self) -> bool {
        self.by_port.values().chain([&self.default]).flatten().any(|clients| clients.is_lax)
    }
}

impl Clients {
    pub fn refusal(&self) -> Option<Fault> {
        let words = "none of the authorities for clients' certificates is to be had, so no client is let in";
        fault::<()>("NoValidCACertificate", words).err().filter(|_| self.authorities.is_empty())
    }

    /// Where any client may come, none is asked: what it showed would change nothing.
    pub fn demanded(&self) -> Option<Vec<String>> {
        (!self.is_lax || self.authorities.is_empty()).then(|| self.authorities.clone())
    }
}

pub fn without_parameters(part: &Value) -> Verdict {
    part.get("parametersRef")
        .map_or(Ok(()), |_| fault("InvalidParameters", "there are no parameters; leave parametersRef out"))
}

/// One without a value leaves the choice to us. It adds nothing to those that have one.
fn addresses(all: &[Value]) -> Verdict<Vec<IpAddr>> {
    if let Some(kind) = all.iter().filter_map(|one| one["type"].as_str()).find(|kind| *kind != "IPAddress") {
        return fault(
            "UnsupportedAddress",
            format!("addresses of the type {kind} are not supported; name a node's IPAddress"),
        );
    }
    let named = all.iter().map(|one| str_at(one, &["value"])).filter(|text| !text.is_empty());
    named.map(|text| text.parse().or_else(|_| fault("Invalid", format!("{text:?} is no IP address")))).collect()
}
