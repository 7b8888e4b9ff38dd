//! A TLS certificate that can be replaced at runtime. Open connections continue with the old one, and new ones use the
//! new one.

use crate::Error;
use crate::ca::CertPair;
use crate::crypto::{certificates, key};
use parking_lot::RwLock;
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use skiff_tls::provider;
use std::sync::Arc;

/// This process's certificate and key. Clones share the same state.
#[derive(Clone, Debug)]
pub struct ReloadableCert {
    current: Arc<RwLock<(CertPair, Arc<CertifiedKey>)>>,
}

fn certified(pair: &CertPair) -> Result<Arc<CertifiedKey>, Error> {
    let key = provider().key_provider.load_private_key(key(&pair.key)?)?;
    Ok(Arc::new(CertifiedKey::new(certificates(&pair.certificate)?, key)))
}

impl ReloadableCert {
    /// # Errors
    /// The pair is not PEM, or its key type is unsupported.
    pub fn new(pair: CertPair) -> Result<ReloadableCert, Error> {
        let certified = certified(&pair)?;
        Ok(ReloadableCert { current: Arc::new(RwLock::new((pair, certified))) })
    }

    /// Presents `pair` from now on.
    ///
    /// # Errors
    /// As for [`ReloadableCert::new`]. The old certificate then stays in use.
    pub fn replace(&self, pair: CertPair) -> Result<(), Error> {
        let certified = certified(&pair)?;
        *self.current.write() = (pair, certified);
        Ok(())
    }

    /// The current certificate and key.
    pub fn pair(&self) -> CertPair {
        self.current.read().0.clone()
    }

    fn certified(&self) -> Arc<CertifiedKey> {
        self.current.read().1.clone()
    }
}

impl ResolvesServerCert for ReloadableCert {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.certified())
    }
}

impl ResolvesClientCert for ReloadableCert {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.certified())
    }
    fn has_certs(&self) -> bool {
        true
    }
}
