//! Backend TLS client (BackendTLSPolicy, and an Ingress's `backend-protocol`).
//!
//! The SAN to verify may differ from the SNI name and may be a URI such as a SPIFFE ID.
//!
//! Source: Gateway API reference, `BackendTLSPolicyValidation`.

use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore};
use skiff_routing::{AltName, Authorities, BackendTls};
use skiff_tls::trust::{self, ServerTrust};
use std::io;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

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
        let trust = match tls.authorities {
            Authorities::Any => ServerTrust::AnyV3Certificate,
            _ => ServerTrust::CasForNames { roots, names: tls.names.iter().map(alt_name).collect() },
        };
        let mut config =
            trust.client(client_cert.map(|client_cert| Arc::new(SingleCertAndKey::from(client_cert)) as _));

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

fn alt_name(name: &AltName) -> trust::AltName {
    match name {
        AltName::Host(host) => trust::AltName::Host(host.clone()),
        AltName::Uri(uri) => trust::AltName::Uri(uri.clone()),
    }
}
