//! Replaceable set of trusted CAs. During a CA rotation, both CAs are trusted.
//!
//! Each handshake uses the current set. Existing connections survive a change, so callers that need to can check the
//! issuer name on every request ([`Trust::is_trusted_issuer`]).

use crate::Error;
use crate::crypto::{certificates, roots};
use crate::names::Names;
use parking_lot::RwLock;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, RootCertStore, SignatureScheme};
use skiff_tls::openssl_style::{self, Side};
use skiff_tls::provider;
use skiff_tls::trust::CurrentCas;
use std::sync::Arc;

/// The trusted CAs. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Trust {
    current: Arc<RwLock<Arc<TrustedCas>>>,
    /// Front proxy CAs. They are never used for server certificates or ordinary user certificates.
    proxies: Arc<RwLock<Option<Arc<TrustedCas>>>>,
}

#[derive(Debug)]
struct TrustedCas {
    pem: String,
    /// The CA subject names (DER), as they appear in issued certificates.
    names: Vec<Vec<u8>>,
    certificates: Vec<CertificateDer<'static>>,
    clients: Arc<dyn ClientCertVerifier>,
    roots: Arc<RootCertStore>,
}

impl TrustedCas {
    fn new(pem: &str) -> Result<TrustedCas, Error> {
        let roots = roots(pem)?;

        let mut names = Vec::new();
        for der in certificates(pem)? {
            let (_, certificate) =
                x509_parser::parse_x509_certificate(&der).map_err(|error| Error::Pem(error.to_string()))?;
            names.push(certificate.subject().as_raw().to_vec());
        }

        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider()).allow_unauthenticated();
        Ok(TrustedCas {
            pem: pem.to_owned(),
            names,
            certificates: certificates(pem)?,
            clients: clients.build().map_err(|error| Error::Verifier(error.to_string()))?,
            roots,
        })
    }

    fn is_trusted_issuer(&self, der: &[u8]) -> bool {
        Names::of(der).is_some_and(|names| self.names.contains(&names.issuer))
    }
}

impl Trust {
    /// Trusts the CAs in `pem`.
    ///
    /// # Errors
    /// Fails if the text has no certificate or has invalid content.
    pub fn new(pem: &str) -> Result<Trust, Error> {
        Ok(Trust { current: Arc::new(RwLock::new(Arc::new(TrustedCas::new(pem)?))), proxies: Arc::default() })
    }

    /// Also accepts client certificates from these front proxy CAs. A front proxy passes the user's identity in
    /// headers.
    ///
    /// # Errors
    /// See [`Trust::new`]. Nothing changes on failure.
    pub fn set_proxy_cas(&self, pem: &str) -> Result<(), Error> {
        let new = Arc::new(TrustedCas::new(pem)?);
        *self.proxies.write() = Some(new);
        Ok(())
    }

    fn proxies(&self) -> Option<Arc<TrustedCas>> {
        self.proxies.read().clone()
    }

    /// Whether a verified certificate (DER) belongs to a front proxy.
    pub fn is_proxy(&self, der: &[u8]) -> bool {
        self.proxies().is_some_and(|proxies| proxies.is_trusted_issuer(der))
    }

    /// Replaces the trusted CAs.
    ///
    /// # Errors
    /// See [`Trust::new`]. Nothing changes on failure.
    pub fn replace(&self, pem: &str) -> Result<(), Error> {
        let new = Arc::new(TrustedCas::new(pem)?);
        *self.current.write() = new;
        Ok(())
    }

    /// The trusted CAs as PEM.
    pub fn pem(&self) -> String {
        self.current().pem.clone()
    }

    fn current(&self) -> Arc<TrustedCas> {
        self.current.read().clone()
    }

    /// Whether the issuer name of a certificate (DER) matches a trusted CA. It does not check the signature, which was
    /// verified in the handshake.
    pub fn is_trusted_issuer(&self, der: &[u8]) -> bool {
        self.current().is_trusted_issuer(der) || self.is_proxy(der)
    }
}

impl ClientCertVerifier for Trust {
    fn offer_client_auth(&self) -> bool {
        true
    }
    /// Requests without a certificate are authenticated by other means.
    fn client_auth_mandatory(&self) -> bool {
        false
    }
    /// No hints, so a client sends whichever certificate it has.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }
    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let trusted = self.current();
        match (trusted.clients.verify_client_cert(leaf, intermediates, now), self.proxies()) {
            (Err(_), _) if openssl_style::is_trusted(leaf, Side::Client, &trusted.certificates, now) => {
                Ok(ClientCertVerified::assertion())
            }
            (Err(_), Some(proxies)) => proxies.clients.verify_client_cert(leaf, intermediates, now),
            (verified, _) => verified,
        }
    }
    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        openssl_style::verify_handshake(message, certificate, signature, false)
    }
    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        openssl_style::verify_handshake(message, certificate, signature, true)
    }
    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.current().clients.supported_verify_schemes()
    }
}

impl CurrentCas for Trust {
    fn roots(&self) -> Arc<RootCertStore> {
        self.current().roots.clone()
    }
}
