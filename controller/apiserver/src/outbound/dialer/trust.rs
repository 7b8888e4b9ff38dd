//! TLS verification of webhook servers, against the configured CA bundle or the system roots.
//!
//! A bundle may contain the server's own self-signed certificate, as the usual openssl command creates it. Upstream's
//! client accepts that, so this one does too.

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, Error, RootCertStore};
use skiff_api::webhook::Credentials;
use skiff_tls::roots;
use skiff_tls::trust::ServerTrust;
use std::io;
use std::sync::{Arc, LazyLock};

/// The system root certificates, loaded once.
static SYSTEM_ROOTS: LazyLock<Arc<RootCertStore>> = LazyLock::new(|| roots::system().into());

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
    let certificates: Vec<_> = CertificateDer::pem_slice_iter(pem).flatten().collect();
    let roots = if pem.is_empty() { SYSTEM_ROOTS.clone() } else { roots::store(certificates.clone()).into() };
    if roots.is_empty() {
        let reason = if pem.is_empty() { "no system root certificates found" } else { "caBundle holds no certificate" };
        return Err(format!("there is no CA to trust: {reason}"));
    }

    let identity = own(credentials)?.map(|pair| Arc::new(SingleCertAndKey::from(pair)) as _);
    let mut config = ServerTrust::Bundle { roots, certificates }.client(identity);
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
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
