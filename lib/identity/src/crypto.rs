//! The rustls crypto provider, and PEM parsing of certificates and keys.

use crate::Error;
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use skiff_tls::provider;
use std::sync::Arc;

/// Makes [`provider`] the process's default. Call it first in main. Further calls do nothing.
pub fn install_crypto() {
    let _ = Arc::unwrap_or_clone(provider()).install_default();
}

pub(crate) fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, Error> {
    CertificateDer::pem_slice_iter(pem.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(|error| Error::Pem(error.to_string()))
}

pub(crate) fn key(pem: &str) -> Result<PrivateKeyDer<'static>, Error> {
    PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|error| Error::Pem(error.to_string()))
}

pub(crate) fn roots(ca: &str) -> Result<Arc<RootCertStore>, Error> {
    let mut store = RootCertStore::empty();
    for certificate in certificates(ca)? {
        store.add(certificate)?;
    }
    Ok(Arc::new(store))
}
