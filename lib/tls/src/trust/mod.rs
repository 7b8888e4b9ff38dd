//! Decides whether to trust a TLS server. [`ServerTrust`] lists every rule that Skiff's clients apply.

use crate::ecdsa::{ALGORITHMS, provider};
use crate::openssl_style::{self, Side};
use crate::roots;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use std::sync::Arc;
use x509_parser::extensions::GeneralName;

#[cfg(test)]
mod tests;

/// The servers that a client accepts. A rule with CAs also checks the validity period and the name.
#[derive(Clone, Debug)]
pub enum ServerTrust {
    /// Checks nothing, not even the handshake's signature, which would reject the short RSA keys that the kubelet's
    /// probes accept. Nothing secret may be sent.
    Anyone,
    /// Any certificate whose key the server holds.
    AnyCertificate,
    /// The same for X.509 version 3 only.
    AnyV3Certificate,
    /// A chain to one of these CAs.
    Cas(Arc<RootCertStore>),
    /// The same for the CAs at the time of the handshake.
    RotatingCas(Arc<dyn CurrentCas>),
    /// A chain to one of the CAs, for any of `names` instead of the name that was dialled.
    CasForNames { roots: Arc<RootCertStore>, names: Vec<AltName> },
    /// A chain to one of the CAs, or exactly one of `own` although it is marked as a CA, as `openssl req -x509` marks
    /// the self-signed certificate of a small registry.
    CasOrOwn { roots: Arc<RootCertStore>, own: Vec<CertificateDer<'static>> },
    /// A webhook's `caBundle` as Go reads it: a chain, one of its own certificates, or an [`openssl_style`] leaf.
    Bundle { roots: Arc<RootCertStore>, certificates: Vec<CertificateDer<'static>> },
    /// A chain for `name` that includes the CA with this SHA-256 hash, which a join token has in hexadecimal.
    ClusterCa { hash: String, name: ServerName<'static> },
}

/// CAs that change at run time.
pub trait CurrentCas: std::fmt::Debug + Send + Sync {
    fn roots(&self) -> Arc<RootCertStore>;
}

/// A subject alternative name (SAN).
#[derive(Clone, Debug)]
pub enum AltName {
    Host(String),
    Uri(String),
}

impl ServerTrust {
    /// Reads this machine's CAs. If it has none, no server is trusted.
    pub fn system() -> ServerTrust {
        ServerTrust::Cas(Arc::new(roots::system()))
    }

    /// [`ServerTrust::CasOrOwn`] with these certificates and this machine's CAs.
    pub fn system_and(own: &[CertificateDer<'static>]) -> Result<ServerTrust, Error> {
        let mut roots = roots::system();
        own.iter().try_for_each(|authority| roots.add(authority.clone()))?;
        Ok(ServerTrust::CasOrOwn { roots: Arc::new(roots), own: own.to_vec() })
    }

    /// A client configuration with an optional client certificate. The caller sets ALPN.
    pub fn client(self, identity: Option<Arc<dyn ResolvesClientCert>>) -> ClientConfig {
        let builder = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .expect("ring has cipher suites for TLS 1.2 and 1.3")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self));

        match identity {
            Some(identity) => builder.with_client_cert_resolver(identity),
            None => builder.with_no_client_auth(),
        }
    }

    fn verify(&self, chain: &Chain<'_>, dialled: &ServerName<'_>) -> Result<(), Error> {
        match self {
            ServerTrust::Anyone | ServerTrust::AnyCertificate | ServerTrust::AnyV3Certificate => Ok(()),
            ServerTrust::Cas(roots) => chain.verify(roots, dialled),
            ServerTrust::RotatingCas(cas) => chain.verify(&cas.roots(), dialled),
            ServerTrust::CasForNames { roots, names } => {
                chain.verify_issuer(roots)?;
                let has_name = names.iter().any(|name| chain.has_name(name));
                if has_name { Ok(()) } else { Err(CertificateError::NotValidForName.into()) }
            }
            ServerTrust::CasOrOwn { roots, own } => match chain.verify(roots, dialled) {
                // The validity period is checked before this error arises, but the names only afterwards.
                Err(error) if own.contains(chain.leaf) && is_ca_used_as_end_entity(&error) => {
                    chain.verify_name(dialled)
                }
                verdict => verdict,
            },
            ServerTrust::Bundle { certificates, .. }
                if certificates.contains(chain.leaf)
                    || openssl_style::is_trusted(chain.leaf, Side::Server, certificates, chain.now) =>
            {
                chain.verify_name(dialled)?;
                chain.verify_period()
            }
            ServerTrust::Bundle { roots, .. } => chain.verify(roots, dialled),
            ServerTrust::ClusterCa { hash, name } => {
                let ca = chain.intermediates.iter().find(|certificate| sha256(certificate) == *hash);
                let mut roots = RootCertStore::empty();
                roots.add(ca.ok_or_else(other_cluster)?.clone())?;
                chain.verify(&roots, name)
            }
        }
    }
}

impl ServerCertVerifier for ServerTrust {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(&Chain { leaf, intermediates, now }, name).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self {
            ServerTrust::Anyone => Ok(HandshakeSignatureValid::assertion()),
            ServerTrust::AnyCertificate => openssl_style::verify_handshake(message, leaf, signature, false),
            _ => rustls::crypto::verify_tls12_signature(message, leaf, signature, &ALGORITHMS),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self {
            ServerTrust::Anyone => Ok(HandshakeSignatureValid::assertion()),
            ServerTrust::AnyCertificate => openssl_style::verify_handshake(message, leaf, signature, true),
            _ => rustls::crypto::verify_tls13_signature(message, leaf, signature, &ALGORITHMS),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}

/// The certificates that a server has presented, and when.
struct Chain<'a> {
    leaf: &'a CertificateDer<'a>,
    intermediates: &'a [CertificateDer<'a>],
    now: UnixTime,
}

impl Chain<'_> {
    fn verify(&self, roots: &RootCertStore, name: &ServerName<'_>) -> Result<(), Error> {
        self.verify_issuer(roots)?;
        self.verify_name(name)
    }

    fn verify_issuer(&self, roots: &RootCertStore) -> Result<(), Error> {
        let leaf = ParsedCertificate::try_from(self.leaf)?;
        verify_server_cert_signed_by_trust_anchor(&leaf, roots, self.intermediates, self.now, ALGORITHMS.all)
    }

    fn verify_name(&self, name: &ServerName<'_>) -> Result<(), Error> {
        verify_server_name(&ParsedCertificate::try_from(self.leaf)?, name)
    }

    fn verify_period(&self) -> Result<(), Error> {
        let (_, leaf) = x509_parser::parse_x509_certificate(self.leaf).map_err(|_| CertificateError::BadEncoding)?;
        let now_seconds = i64::try_from(self.now.as_secs()).unwrap_or(i64::MAX);
        let period = leaf.validity().not_before.timestamp()..=leaf.validity().not_after.timestamp();

        if period.contains(&now_seconds) { Ok(()) } else { Err(CertificateError::Expired.into()) }
    }

    fn has_name(&self, name: &AltName) -> bool {
        let is_covered = match name {
            AltName::Host(host) => {
                ServerName::try_from(host.as_str()).is_ok_and(|host| self.verify_name(&host).is_ok())
            }
            AltName::Uri(_) => false,
        };
        is_covered || has_exact_san(self.leaf, name)
    }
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

/// rustls has no variant for this rejection, and passes on the error of its verifier, whose type it does not export.
fn is_ca_used_as_end_entity(error: &Error) -> bool {
    error.to_string().contains("CaUsedAsEndEntity")
}

fn sha256(certificate: &[u8]) -> String {
    hex::encode(ring::digest::digest(&ring::digest::SHA256, certificate))
}

fn other_cluster() -> Error {
    Error::General("this server belongs to another cluster than the token: its CA hash differs".into())
}

/// Whether the cause of an error is that [`ServerTrust::ClusterCa`] has met the server of another cluster.
pub fn is_other_cluster(error: &(dyn std::error::Error + 'static)) -> bool {
    // The source of an I/O error is not the error that it wraps, but that one's source.
    let wrapped = error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref);
    match wrapped {
        Some(wrapped) => is_other_cluster(wrapped),
        None => error.downcast_ref() == Some(&other_cluster()) || error.source().is_some_and(is_other_cluster),
    }
}
