//! Loads the CA certificates of this machine.

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;

/// Reads the system's trust store, which `SSL_CERT_FILE` replaces. The result may be empty.
pub fn system() -> RootCertStore {
    store(load())
}

/// A store of those certificates that can be parsed.
pub fn store(certificates: impl IntoIterator<Item = CertificateDer<'static>>) -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    roots
}

#[cfg(not(target_os = "macos"))]
fn load() -> Vec<CertificateDer<'static>> {
    let loaded = rustls_native_certs::load_native_certs();
    loaded.errors.iter().for_each(|error| warn_once(error));
    loaded.certs
}

/// The keychain needs Apple's frameworks, so this reads the bundle that macOS ships for its Unix tools.
#[cfg(target_os = "macos")]
fn load() -> Vec<CertificateDer<'static>> {
    use rustls::pki_types::pem::PemObject as _;

    let file = std::env::var_os("SSL_CERT_FILE").filter(|file| !file.is_empty()).unwrap_or("/etc/ssl/cert.pem".into());
    let pem = std::fs::read(&file).inspect_err(|error| warn_once(&format!("{}: {error}", file.display())));
    CertificateDer::pem_slice_iter(&pem.unwrap_or_default()).flatten().collect()
}

/// Every image pull loads the roots again.
fn warn_once(error: &dyn std::fmt::Display) {
    static WARNING: std::sync::Once = std::sync::Once::new();
    WARNING.call_once(|| tracing::warn!("failed to load system root certificates: {error}"));
}
