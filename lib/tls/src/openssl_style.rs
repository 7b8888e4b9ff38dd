//! TLS verification fallback for certificates that common `openssl` commands issue, which Go's `crypto/x509` accepts
//! and webpki rejects.
//!
//! `openssl x509 -req` without extensions writes an X.509 version 1 certificate, and `openssl req -x509` marks even a
//! leaf as a CA. Such a leaf is accepted if a trusted CA signed it directly.

use crate::ecdsa::provider;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error};
use x509_parser::oid_registry::{OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA};
use x509_parser::prelude::{ASN1Time, ParsedExtension, SubjectPublicKeyInfo, X509Certificate, X509Version};

/// The side of a TLS connection that presents the certificate.
#[derive(Clone, Copy, Debug)]
pub enum Side {
    Client,
    Server,
}

fn parse<'d>(der: &'d CertificateDer<'_>) -> Option<X509Certificate<'d>> {
    x509_parser::parse_x509_certificate(der).ok().map(|(_, certificate)| certificate)
}

/// Whether `leaf` is version 1 or marked as a CA, is currently valid for that side, and was signed by one of `cas`. The
/// caller must check host names.
pub fn is_trusted(leaf: &CertificateDer<'_>, side: Side, cas: &[CertificateDer<'_>], now: UnixTime) -> bool {
    let now = i64::try_from(now.as_secs()).ok().and_then(|seconds| ASN1Time::from_timestamp(seconds).ok());
    let (Some(leaf), Some(now)) = (parse(leaf), now) else { return false };

    let allows_use = leaf.extensions().iter().all(|extension| match (extension.parsed_extension(), side) {
        (ParsedExtension::ExtendedKeyUsage(usage), Side::Client) => usage.client_auth || usage.any,
        (ParsedExtension::ExtendedKeyUsage(usage), Side::Server) => usage.server_auth || usage.any,
        (
            ParsedExtension::BasicConstraints(_)
            | ParsedExtension::KeyUsage(_)
            | ParsedExtension::SubjectAlternativeName(_),
            _,
        ) => true,
        (ParsedExtension::ParseError { .. }, _) => false,
        _ => !extension.critical,
    });

    let is_issuer = |ca: X509Certificate<'_>| {
        ca.subject().as_raw() == leaf.issuer().as_raw()
            && ca.is_ca()
            && matches!(ca.name_constraints(), Ok(None))
            && is_signed_by(&leaf, ca.public_key())
    };

    (leaf.version() == X509Version::V1 || leaf.is_ca())
        && allows_use
        && leaf.validity().is_valid_at(now)
        && ![OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA].contains(&leaf.signature_algorithm.algorithm)
        && cas.iter().filter_map(parse).any(is_issuer)
}

fn is_signed_by(leaf: &X509Certificate<'_>, key: &SubjectPublicKeyInfo<'_>) -> bool {
    if leaf.verify_signature(Some(key)).is_ok() {
        return true;
    }

    // x509-parser has only ring's algorithms. An identifier without parameters is a tag, a length and the OID.
    let oid = leaf.signature_algorithm.algorithm.as_bytes();
    provider().signature_verification_algorithms.all.iter().any(|algorithm| {
        algorithm.signature_alg_id().get(2..) == Some(oid)
            && verifies(*algorithm, key, leaf.tbs_certificate.as_ref(), &leaf.signature_value.data)
    })
}

fn verifies(
    algorithm: &dyn SignatureVerificationAlgorithm,
    key: &SubjectPublicKeyInfo<'_>,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let id = algorithm.public_key_alg_id();
    let is_for_key = key.raw.windows(id.len()).take(8).any(|window| window == &*id);
    is_for_key && algorithm.verify_signature(&key.subject_public_key.data, message, signature).is_ok()
}

/// Verifies a handshake signature by the key of a certificate of any X.509 version.
pub fn verify_handshake(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
    is_tls13: bool,
) -> Result<HandshakeSignatureValid, Error> {
    let certificate = parse(certificate).ok_or(CertificateError::BadEncoding)?;
    let key = certificate.public_key();
    let algorithms = provider().signature_verification_algorithms;
    if is_tls13 {
        let key = SubjectPublicKeyInfoDer::from(key.raw);
        return rustls::crypto::verify_tls13_signature_with_raw_key(message, &key, signature, &algorithms);
    }

    let scheme_algorithms = algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signature.scheme);
    let is_valid = scheme_algorithms
        .flat_map(|(_, algorithms)| algorithms.iter())
        .any(|algorithm| verifies(*algorithm, key, message, signature.signature()));
    if is_valid { Ok(HandshakeSignatureValid::assertion()) } else { Err(CertificateError::BadSignature.into()) }
}
