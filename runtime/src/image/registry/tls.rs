//! TLS verification for registries with configured CA certificates.
//!
//! Small registries usually have one self-signed certificate, which `openssl req -x509` marks as a CA. WebPKI rejects
//! that as a server certificate. It is accepted here if it is exactly the configured one.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use std::sync::Arc;

/// A TLS configuration that trusts these CAs and the system's, because layers and tokens may come from other hosts.
pub fn client_config(configured: &[CertificateDer<'static>]) -> Result<ClientConfig, Error> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    configured.iter().try_for_each(|authority| roots.add(authority.clone()))?;
    let web = WebPkiServerVerifier::builder(Arc::new(roots)).build();
    let verifier =
        Verifier { web: web.map_err(|error| Error::General(error.to_string()))?, configured: configured.to_vec() };
    Ok(ClientConfig::builder().dangerous().with_custom_certificate_verifier(Arc::new(verifier)).with_no_client_auth())
}

#[derive(Debug)]
struct Verifier {
    web: Arc<WebPkiServerVerifier>,
    configured: Vec<CertificateDer<'static>>,
}

/// rustls has no variant for this rejection, and passes on the error of its verifier, whose type it does not export.
fn is_ca_used_as_end_entity(error: &Error) -> bool {
    error.to_string().contains("CaUsedAsEndEntity")
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let is_configured = self.configured.iter().any(|configured| configured[..] == presented[..]);
        match self.web.verify_server_cert(presented, chain, name, ocsp, now) {
            // The validity period is checked before this error arises, but the names only afterwards.
            Err(error) if is_configured && is_ca_used_as_end_entity(&error) => {
                verify_server_name(&ParsedCertificate::try_from(presented)?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            verdict => verdict,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        presented: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.web.verify_tls12_signature(message, presented, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        presented: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.web.verify_tls13_signature(message, presented, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.web.supported_verify_schemes()
    }
}
