//! Backend TLS client (BackendTLSPolicy, and an Ingress's `backend-protocol`).
//!
//! The SAN to verify may differ from the SNI name and may be a URI such as a SPIFFE ID. Names are therefore checked
//! here, and rustls checks only the chain.
//!
//! Source: Gateway API reference, `BackendTLSPolicyValidation`.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use skiff_routing::{AltName, Authorities, BackendTls};
use std::io;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use x509_parser::extensions::GeneralName;

/// The process's provider, which may verify more signature algorithms than ring alone.
pub fn crypto_provider() -> Arc<CryptoProvider> {
    CryptoProvider::get_default().cloned().unwrap_or_else(|| Arc::new(rustls::crypto::ring::default_provider()))
}

/// A backend TLS configuration: trusted CAs and the client certificate.
#[derive(Debug)]
pub struct Connector {
    hostname: ServerName<'static>,
    config: ClientConfig,
}

impl Connector {
    /// Returns `None` if the hostname is invalid.
    pub fn new(
        tls: &BackendTls,
        roots: Arc<RootCertStore>,
        client_cert: Option<Arc<CertifiedKey>>,
    ) -> Option<Connector> {
        let provider = crypto_provider();
        let roots = Some(roots).filter(|_| tls.authorities != Authorities::Any);
        let verifier =
            BackendVerifier { roots, names: tls.names.clone(), algorithms: provider.signature_verification_algorithms };

        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().ok()?;
        let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match client_cert {
            Some(client_cert) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(client_cert))),
            None => builder.with_no_client_auth(),
        };

        // Sessions are cached by server name, but the pods behind a name do not share them.
        config.resumption = Resumption::disabled();
        Some(Connector { hostname: ServerName::try_from(tls.hostname.clone()).ok()?, config })
    }

    /// `protocol` is the ALPN protocol, if known.
    pub async fn connect(&self, stream: TcpStream, protocol: Option<&str>) -> io::Result<TlsStream<TcpStream>> {
        let mut config = self.config.clone();
        config.alpn_protocols.extend(protocol.map(Vec::from));
        TlsConnector::from(Arc::new(config)).connect(self.hostname.clone(), stream).await
    }
}

#[derive(Debug)]
struct BackendVerifier {
    /// `None` accepts any certificate.
    roots: Option<Arc<RootCertStore>>,
    names: Vec<AltName>,
    algorithms: WebPkiSupportedAlgorithms,
}

/// Whether the certificate has exactly this SAN. URIs and requested wildcards are compared literally.
fn has_exact_san(certificate: &[u8], expected: &AltName) -> bool {
    let Ok((_, parsed)) = x509_parser::parse_x509_certificate(certificate) else { return false };
    let Ok(Some(alt_names)) = parsed.subject_alternative_name() else { return false };
    alt_names.value.general_names.iter().any(|name| match (name, expected) {
        (GeneralName::URI(actual), AltName::Uri(expected)) => actual == expected,
        (GeneralName::DNSName(actual), AltName::Host(expected)) => actual.eq_ignore_ascii_case(expected),
        _ => false,
    })
}

impl ServerCertVerifier for BackendVerifier {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(roots) = &self.roots else { return Ok(ServerCertVerified::assertion()) };
        let parsed = ParsedCertificate::try_from(presented)?;
        verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, self.algorithms.all)?;

        let is_valid_for =
            |host: &str| ServerName::try_from(host).is_ok_and(|host| verify_server_name(&parsed, &host).is_ok());
        let matches_name = |name: &AltName| {
            matches!(name, AltName::Host(host) if is_valid_for(host)) || has_exact_san(presented, name)
        };
        if !self.names.iter().any(matches_name) {
            return Err(CertificateError::NotValidForName.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, leaf, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, leaf, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
