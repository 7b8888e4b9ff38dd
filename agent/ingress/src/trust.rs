//! Whose certificates are believed: those of clients at a listener, and those of pods.
//!
//! Each verifier and connector has a number that no other ever has, and stays as it is while all that it was made of does. A connection remembers the number by which it was
//! checked, so none outlives a change of authority unchecked, and none is lent to a route that believes others.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};

use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::CertifiedKey;
use skiff_routing::{Authorities, BackendTls};

use crate::connector::Connector;
use crate::routes::Routes;
use crate::site::Site;

/// Read when a policy first asks for them.
static OF_SYSTEM: LazyLock<Arc<RootCertStore>> =
    LazyLock::new(|| store(rustls_native_certs::load_native_certs().certs));

pub type Verifier = Numbered<Arc<dyn ClientCertVerifier>>;

/// See the module.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Trust {
    /// By the names of authorities.
    of_clients: BTreeMap<Vec<String>, Arc<Verifier>>,
    /// Then by the Secret that is shown, which may be empty.
    of_pods: BTreeMap<BackendTls, BTreeMap<String, Arc<Numbered<Connector>>>>,
}

#[derive(Debug)]
pub struct Numbered<T> {
    /// Never 0.
    pub number: u64,
    pub made: T,
    from: Makings,
}

#[derive(Debug, PartialEq)]
struct Makings {
    bundles: Vec<Arc<str>>,
    own_chain: Vec<CertificateDer<'static>>,
}

impl<T> PartialEq for Numbered<T> {
    fn eq(&self, other: &Numbered<T>) -> bool {
        self.number == other.number
    }
}

/// The certificates that a client showed when its connection began.
#[derive(Debug, Default)]
pub struct Shown {
    chain: Vec<CertificateDer<'static>>,
    /// The verifier that last believed them.
    believed_by: AtomicU64,
}

impl Shown {
    pub fn new(chain: &[CertificateDer<'static>], believed_by: &Verifier) -> Shown {
        Shown { chain: chain.to_vec(), believed_by: believed_by.number.into() }
    }
}

fn store(all: impl IntoIterator<Item = CertificateDer<'static>>) -> Arc<RootCertStore> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(all);
    Arc::new(roots)
}

impl Makings {
    fn new(routes: &Routes, authorities: &[String], own: Option<&Arc<CertifiedKey>>) -> Makings {
        let bundles = authorities.iter().filter_map(|name| routes.authority(name)).cloned().collect();
        Makings { bundles, own_chain: own.map(|own| own.cert.clone()).unwrap_or_default() }
    }

    fn roots(&self) -> Arc<RootCertStore> {
        store(self.bundles.iter().flat_map(|pem| CertificateDer::pem_slice_iter(pem.as_bytes()).flatten()))
    }

    /// The `known` one if it was made of the same.
    fn make<T>(
        self,
        known: Option<&Arc<Numbered<T>>>,
        make: impl FnOnce(&Makings) -> Option<T>,
    ) -> Option<Arc<Numbered<T>>> {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        known.filter(|known| known.from == self).cloned().or_else(|| {
            Some(Arc::new(Numbered { made: make(&self)?, number: NEXT.fetch_add(1, Ordering::Relaxed), from: self }))
        })
    }
}

impl Trust {
    /// What `routes` need. `key` gives the certificate in a Secret.
    pub fn next(&self, routes: &Routes, key: impl Fn(&str) -> Option<Arc<CertifiedKey>>) -> Trust {
        let mut all = Trust::default();
        for site in routes.listeners() {
            if let Some(names) = site.clients.as_ref().filter(|names| !all.of_clients.contains_key(*names)) {
                let verifier = Makings::new(routes, names, None).make(self.of_clients.get(names), |from| {
                    let provider = Arc::new(rustls::crypto::ring::default_provider());
                    WebPkiClientVerifier::builder_with_provider(from.roots(), provider).build().ok()
                });
                all.of_clients.extend(verifier.map(|verifier| (names.clone(), verifier)));
            }
            let secret = site.client_secret.as_deref().unwrap_or_default();
            for tls in site.actions().flat_map(|action| action.backends()).filter_map(|(_, tls)| tls) {
                if all.connector(site, tls).is_some() {
                    continue;
                }
                let own = key(secret);
                let makings = Makings::new(routes, tls.authorities.names(), own.as_ref());
                let connector = makings.make(self.connector(site, tls), |from| {
                    let is_system = tls.authorities == Authorities::System;
                    Connector::new(tls, if is_system { OF_SYSTEM.clone() } else { from.roots() }, own)
                });
                all.of_pods.entry(tls.clone()).or_default().extend(connector.map(|one| (secret.to_owned(), one)));
            }
        }
        all
    }

    /// None where none of these authorities can be read: nobody is let in then.
    pub fn verifier(&self, authorities: &[String]) -> Option<&Arc<Verifier>> {
        self.of_clients.get(authorities)
    }

    /// Asked for each request: its host may be another than that for which the connection began, and the authorities may have changed since.
    pub fn admits(&self, site: &Site, shown: &Shown) -> bool {
        let Some(authorities) = &site.clients else { return true };
        let Some((verifier, (own, between))) = self.verifier(authorities).zip(shown.chain.split_first()) else {
            return false;
        };
        let is_believed = shown.believed_by.load(Ordering::Relaxed) == verifier.number
            || verifier.made.verify_client_cert(own, between, UnixTime::now()).is_ok();
        if is_believed {
            shown.believed_by.store(verifier.number, Ordering::Relaxed);
        }
        is_believed
    }

    pub fn connector(&self, site: &Site, tls: &BackendTls) -> Option<&Arc<Numbered<Connector>>> {
        self.of_pods.get(tls)?.get(site.client_secret.as_deref().unwrap_or_default())
    }

    /// The numbers of those that are in use.
    pub fn connectors(&self) -> impl Iterator<Item = u64> {
        self.of_pods.values().flat_map(BTreeMap::values).map(|connector| connector.number)
    }
}
