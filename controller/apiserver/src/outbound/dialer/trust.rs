//! TLS verification of webhook servers, against the configured CA bundle or the system roots.
//!
//! A bundle may contain the server's own self-signed certificate, as the usual openssl command creates it. Upstream's
//! client accepts that, so this one does too.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use skiff_api::webhook::Credentials;
use skiff_identity::openssl_style::{self, Side};
use std::io;
use std::sync::{Arc, LazyLock};

/// The system root certificates, loaded once.
static SYSTEM_ROOTS: LazyLock<Vec<CertificateDer<'static>>> = LazyLock::new(|| {
    let roots = rustls_native_certs::load_native_certs();
    roots.errors.iter().for_each(|error| tracing::warn!("failed to load system root certificates: {error}"));
    roots.certs
});

/// The client certificate and key, if there are any.
///
/// # Errors
/// One of them is invalid, or they do not match.
pub fn own(credentials: &Credentials) -> Result<Option<CertifiedKey>, String> {
    if credentials.certificate.is_empty() {
        return Ok(None);
    }
    let chain = CertificateDer::pem_slice_iter(&credentials.certificate).filter_map(Result::ok).collect();
    let key = PrivateKeyDer::from_pem_slice(&credentials.key)
        .map_err(|error| format!("reading the client's key: {error}"))?;
    let pair = CertifiedKey::from_der(chain, key, &skiff_identity::provider());
    pair.map(Some).map_err(|error| format!("the client's certificate: {error}"))
}

/// A client configuration that trusts the CAs in `pem`, or the system roots if it is empty. It presents the client
/// certificate, if any.
///
/// # Errors
/// The bundle has no certificate, or the client certificate does not match its key.
pub fn client(pem: &[u8], credentials: &Credentials) -> Result<ClientConfig, String> {
    let certificates: Vec<CertificateDer<'static>> = match pem {
        [] => SYSTEM_ROOTS.clone(),
        pem => CertificateDer::pem_slice_iter(pem).filter_map(Result::ok).collect(),
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates.iter().cloned());
    if roots.is_empty() {
        let reason = if pem.is_empty() { "no system root certificates found" } else { "caBundle holds no certificate" };
        return Err(format!("unable to load root certificates: {reason}"));
    }

    let provider = skiff_identity::provider();
    let chain_verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone()).build();
    let chain_verifier = chain_verifier.map_err(|error| format!("unable to load root certificates: {error}"))?;
    // System roots are only trusted as CAs, never as leaf certificates.
    let trusted = if pem.is_empty() { Vec::new() } else { certificates };

    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| error.to_string())?;
    let verifier = Arc::new(Verifier { chain_verifier, trusted });
    let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
    let mut config = match own(credentials)? {
        None => builder.with_no_client_auth(),
        Some(pair) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair))),
    };
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

#[derive(Debug)]
struct Verifier {
    chain_verifier: Arc<WebPkiServerVerifier>,
    /// Certificates that are trusted directly as leaves.
    trusted: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let is_trusted_directly = self.trusted.iter().any(|certificate| certificate == leaf)
            || openssl_style::is_trusted(leaf, Side::Server, &self.trusted, now);
        if !is_trusted_directly {
            return self.chain_verifier.verify_server_cert(leaf, intermediates, name, ocsp, now);
        }

        verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;

        let (_, parsed) = x509_parser::parse_x509_certificate(leaf).map_err(|_| CertificateError::BadEncoding)?;
        let now_seconds = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let validity = parsed.validity().not_before.timestamp()..=parsed.validity().not_after.timestamp();
        if validity.contains(&now_seconds) {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(CertificateError::Expired.into())
        }
    }
    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chain_verifier.verify_tls12_signature(message, certificate, signature)
    }
    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chain_verifier.verify_tls13_signature(message, certificate, signature)
    }
    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain_verifier.supported_verify_schemes()
    }
}

/// Formats a handshake error in Go's wording, which users search for.
pub fn handshake_error(error: &io::Error, name: &str) -> String {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    let Some(Error::InvalidCertificate(reason)) = inner else { return error.to_string() };

    let reason = match reason {
        // A bad signature means a CA with the same name but another key.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "certificate signed by unknown authority".to_owned()
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "certificate has expired or is not yet valid".into()
        }
        CertificateError::NotValidForName => format!("certificate is not valid for {name}"),
        CertificateError::NotValidForNameContext { presented, .. } if !presented.is_empty() => {
            // Each is formatted as `DnsName("a.example")`.
            let names: Vec<&str> = presented.iter().map(|name| name.split('"').nth(1).unwrap_or(name)).collect();
            format!("certificate is valid for {}, not {name}", names.join(", "))
        }
        CertificateError::NotValidForNameContext { .. } => {
            format!("certificate is not valid for any names, but wanted to match {name}")
        }
        other => other.to_string(),
    };
    format!("tls: failed to verify certificate: x509: {reason}")
}
