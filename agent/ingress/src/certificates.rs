//! Which certificate a name has: one of those in the Secrets that its site names.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use rustls::SignatureScheme;
use rustls::client::verify_server_name;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;

use crate::routes::Routes;
use crate::site::Site;
use crate::trust::Trust;

/// A certificate with those that lead to its authority, and its key; PEM, as a Secret of the type `kubernetes.io/tls` has them.
#[derive(Clone, PartialEq, Eq)]
pub struct Pair {
    pub certificate: Vec<u8>,
    pub key: Vec<u8>,
}

/// By their Secrets.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Certificates {
    secrets: BTreeMap<String, Arc<Certificate>>,
    /// Why Secrets (`NAMESPACE/NAME`) are of no use.
    pub refused: BTreeMap<String, String>,
    pub(crate) trust: Trust,
}

struct Certificate {
    pair: Pair,
    ready: Arc<CertifiedKey>,
}

/// Without the key.
impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Certificate").finish_non_exhaustive()
    }
}

impl PartialEq for Certificate {
    fn eq(&self, other: &Certificate) -> bool {
        self.pair == other.pair
    }
}

/// Reads a pair, and sees that the key is the certificate's.
fn read(pair: &Pair) -> Result<CertifiedKey, String> {
    let chain: Vec<_> = CertificateDer::pem_slice_iter(&pair.certificate)
        .collect::<Result<_, _>>()
        .map_err(|error| format!("tls.crt is no PEM: {error}"))?;
    if chain.is_empty() {
        return Err("tls.crt has no certificate".into());
    }
    let key = PrivateKeyDer::from_pem_slice(&pair.key).map_err(|error| format!("tls.key is no PEM key: {error}"))?;
    let provider = rustls::crypto::ring::default_provider();
    CertifiedKey::from_der(chain, key, &provider).map_err(|error| format!("tls.crt and tls.key do not fit: {error}"))
}

fn is_for(key: &CertifiedKey, name: &str) -> bool {
    let parsed = key.cert.first().and_then(|own| ParsedCertificate::try_from(own).ok());
    parsed.zip(ServerName::try_from(name).ok()).is_some_and(|(own, name)| verify_server_name(&own, &name).is_ok())
}

impl Certificates {
    /// Those that `routes` name; what is as in these is not read again. `secret` gives the pair in a Secret, by namespace and name.
    pub fn next(&self, routes: &Routes, secret: impl Fn(&str, &str) -> Option<Pair>) -> Certificates {
        let mut all = Certificates::default();
        for place in routes.secrets() {
            let pair = place.split_once('/').and_then(|(namespace, name)| secret(namespace, name));
            let certificate = match (pair, self.secrets.get(place)) {
                (None, _) => Err("it is not there, or has no tls.crt and tls.key".into()),
                (Some(pair), Some(known)) if known.pair == pair => Ok(known.clone()),
                (Some(pair), _) => read(&pair).map(|ready| Arc::new(Certificate { pair, ready: ready.into() })),
            };
            match certificate {
                Ok(certificate) => drop(all.secrets.insert(place.clone(), certificate)),
                Err(why) => drop(all.refused.insert(place.clone(), why)),
            }
        }
        all.trust = self.trust.next(routes, |place| Some(all.secrets.get(place)?.ready.clone()));
        all
    }

    /// What is shown to who asks a site for a name. Of a listener's several it is the first that the client will take.
    pub(crate) fn find(&self, site: &Site, name: &str, schemes: &[SignatureScheme]) -> Option<&Arc<CertifiedKey>> {
        let mut all = site.secrets.iter().filter_map(|place| Some(&self.secrets.get(place)?.ready));
        let has_choice = site.protocol.is_some() && site.secrets.len() > 1;
        let best = all.clone().find(|one| has_choice && is_for(one, name) && one.key.choose_scheme(schemes).is_some());
        best.or_else(|| all.next())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routes::Entry;
    use k8s_openapi::api::networking::v1::Ingress;
    use serde_json::{Value, json};
    use skiff_routing::{Listener, Part, Protocol, Transport};

    fn pair(host: &str) -> Pair {
        let made = rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
        Pair { certificate: made.cert.pem().into(), key: made.signing_key.serialize_pem().into() }
    }

    #[test]
    fn each_name_has_its_certificate() {
        let (own, wild) = (pair("own"), pair("wild"));
        let broken = Pair { key: wild.key.clone(), ..own.clone() };
        let secret = |namespace: &str, name: &str| match (namespace, name) {
            ("d" | "e", "own") => Some(own.clone()),
            ("d", "wild") => Some(wild.clone()),
            ("d", "broken") => Some(broken.clone()),
            _ => None,
        };
        let tls = json!([
            {"hosts": ["a.example"], "secretName": "own"}, {"hosts": ["*.example", "a.example"], "secretName": "wild"},
            {"hosts": ["c.other"], "secretName": "broken"}, {"hosts": ["d.other"], "secretName": "gone"}, {"hosts": ["e.other"]},
        ]);
        let ingress = |namespace: &str, hosts: &[&str], tls: Value| -> Ingress {
            let rules: Vec<_> = hosts.iter().map(|host| json!({"host": host})).collect();
            let metadata = json!({"namespace": namespace, "name": "i"});
            serde_json::from_value(json!({"metadata": metadata, "spec": {"rules": rules, "tls": tls}})).unwrap()
        };
        let hosts = ["a.example", "*.example", "c.other", "d.other", "e.other", "plain.other"];
        let own_one = ingress("d", &hosts, tls);
        // It comes after the other: what it says of that one's host does not count.
        let thief = json!([{"hosts": ["plain.other", "f.other", "g.other"], "secretName": "own"}]);
        let thief = ingress("e", &["plain.other", "f.other"], thief);
        let secrets = vec!["d/own".into(), "d/wild".into()];
        let several =
            Listener { port: 443, host: "wild".into(), protocol: Protocol::Https, secrets, ..Listener::default() };
        let routes = Routes::new([&own_one, &thief], &[Part::Listeners(vec![several])]);
        let all = Certificates::default().next(&routes, secret);
        let of = |pair: &Pair| read(pair).unwrap().cert;
        let check = |name: &str, expect: Option<&Pair>| {
            let site = routes.site(Entry { port: 443, transport: Transport::Tls, has_ingresses: true }, name);
            let found = site.and_then(|site| all.find(site, name, &[SignatureScheme::ECDSA_NISTP256_SHA256]));
            assert_eq!(found.map(|found| found.cert.clone()), expect.map(of), "{name}");
        };
        check("a.example", Some(&own));
        check("b.example", Some(&wild));
        check("x.b.example", None);
        check("c.other", None);
        check("e.other", None);
        check("plain.other", None);
        check("f.other", Some(&own));
        check("g.other", None);
        check("", None);
        check("wild", Some(&wild));
        assert_eq!(all.refused.keys().collect::<Vec<_>>(), ["d/broken", "d/gone"]);
        assert!(all.refused["d/broken"].contains("do not fit"), "{:?}", all.refused);
        assert!(all == all.next(&routes, secret) && all != all.next(&routes, |_, _| Some(own.clone())));
    }
}
