//! Signs certificate signing requests (CSRs) with the subject that they request. The caller must have authorized the
//! request.

use crate::Error;
use crate::ca::{Ca, SERVER_NAME, validity};
use jiff::{SignedDuration, Timestamp};
use rcgen::{
    CertificateParams, ExtendedKeyUsagePurpose, KeyUsagePurpose, PublicKeyData, SanType, SignatureAlgorithm,
    SigningKey as _,
};
use std::net::IpAddr;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::prelude::{FromDer as _, GeneralName, ParsedExtension};

/// How far a certificate is backdated to allow for clock skew, as upstream.
const BACKDATE: SignedDuration = SignedDuration::from_mins(5);

/// The identity that a CSR requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CsrSubject {
    pub name: String,
    pub organizations: Vec<String>,
    /// It has subject alternative names.
    pub has_alt_names: bool,
}

impl CsrSubject {
    /// Parses a CSR (PEM) and verifies its signature.
    pub fn of(request: &str) -> Result<CsrSubject, Error> {
        Ok(Request::parse(request)?.requester)
    }
}

/// The parts of a signing request that reach the certificate. Its other extensions are ignored, as upstream.
///
/// rcgen's own parser rejects those extensions, and takes the type of the key from the signature, which is wrong for a
/// P-384 key with SHA-256.
struct Request {
    requester: CsrSubject,
    /// DER.
    subject: Vec<u8>,
    /// The DER of its SubjectPublicKeyInfo.
    key: Vec<u8>,
    names: Vec<SanType>,
}

impl Request {
    fn parse(request: &str) -> Result<Request, Error> {
        let malformed = || Error::Pem("a certificate request".into());
        let (_, pem) = x509_parser::pem::parse_x509_pem(request.as_bytes()).map_err(|_| malformed())?;
        let (_, parsed) = X509CertificationRequest::from_der(&pem.contents).map_err(|_| malformed())?;
        parsed.verify_signature().map_err(|_| rcgen::Error::InvalidCertificationRequestSignature)?;

        let info = &parsed.certification_request_info;
        // The subject that is authorized here must be exactly what other parsers see.
        let text =
            |attribute: &x509_parser::x509::AttributeTypeAndValue<'_>| attribute.as_str().map(str::to_owned).ok();
        let is_readable = info.subject.iter_attributes().all(|attribute| text(attribute).is_some());
        if !is_readable || info.subject.iter_common_name().count() > 1 {
            return Err(Error::BadSubject);
        }

        let mut names = Vec::new();
        for extension in parsed.requested_extensions().into_iter().flatten() {
            if let ParsedExtension::SubjectAlternativeName(alternative_names) = extension {
                for name in &alternative_names.general_names {
                    names.extend(alternative_name(name)?);
                }
            }
        }

        let requester = CsrSubject {
            name: info.subject.iter_common_name().next().and_then(text).unwrap_or_default(),
            organizations: info.subject.iter_organization().filter_map(text).collect(),
            has_alt_names: !names.is_empty(),
        };
        Ok(Request { requester, subject: info.subject.as_raw().to_vec(), key: info.subject_pki.raw.to_vec(), names })
    }
}

fn alternative_name(name: &GeneralName<'_>) -> Result<Option<SanType>, rcgen::Error> {
    Ok(Some(match *name {
        GeneralName::DNSName(name) => SanType::DnsName(name.try_into()?),
        GeneralName::RFC822Name(name) => SanType::Rfc822Name(name.try_into()?),
        GeneralName::URI(name) => SanType::URI(name.try_into()?),
        GeneralName::IPAddress(octets) => {
            let address =
                <[u8; 4]>::try_from(octets).map(IpAddr::from).or(<[u8; 16]>::try_from(octets).map(IpAddr::from));
            SanType::IpAddress(address.map_err(|_| rcgen::Error::InvalidIpAddressOctetLength(octets.len()))?)
        }
        _ => return Ok(None),
    }))
}

/// rcgen derives the serial number from this. The key that it writes is replaced in [`Ca::with_csr_subject`].
impl PublicKeyData for Request {
    fn der_bytes(&self) -> &[u8] {
        &self.key
    }
    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

impl Ca {
    /// Signs a CSR (PEM) with its requested names, for these `certificates.k8s.io` usages and this lifetime. Returns
    /// only the leaf, without the CA.
    ///
    /// # Errors
    /// The request is invalid, uses the servers' reserved name, or has an unsupported usage.
    pub fn sign_csr(&self, request: &str, usages: &[String], lifetime: SignedDuration) -> Result<String, Error> {
        let csr = Request::parse(request)?;

        let mut params = CertificateParams::default();
        params.use_authority_key_identifier_extension = true;
        params.subject_alt_names.clone_from(&csr.names);
        for name in &params.subject_alt_names {
            if let SanType::DnsName(name) = name
                && matches_server_name(name.as_str())
            {
                return Err(Error::ReservedName(name.as_str().to_owned()));
            }
        }

        params.not_after = validity(Timestamp::now(), lifetime)?.1;
        params.not_before = params.not_after - lifetime.unsigned_abs() - BACKDATE.unsigned_abs();
        for usage in usages {
            match usage.as_str() {
                "digital signature" => params.key_usages.push(KeyUsagePurpose::DigitalSignature),
                "key encipherment" => params.key_usages.push(KeyUsagePurpose::KeyEncipherment),
                "client auth" => params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth),
                "server auth" => params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth),
                other => return Err(Error::BadUsage(other.to_owned())),
            }
        }

        let certificate = params.signed_by(&csr, &self.issuer)?;
        let certificate = self.with_csr_subject(certificate.der(), &csr)?;
        let encoding = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
        Ok(pem::encode_config(&pem::Pem::new("CERTIFICATE", certificate), encoding))
    }

    /// Re-signs a certificate with the request's subject and key, as DER. This is needed because rcgen writes one
    /// attribute per type, and a user may be in several organizations.
    fn with_csr_subject(&self, certificate: &[u8], request: &Request) -> Result<Vec<u8>, Error> {
        let malformed = || Error::Pem("a certificate".into());
        let parts = |der: &[u8]| {
            yasna::parse_der(der, |reader| reader.collect_sequence_of(|part| part.read_der())).map_err(|_| malformed())
        };
        let join = |parts: &[Vec<u8>]| {
            let write =
                |writer: &mut yasna::DERWriterSeq<'_>| parts.iter().for_each(|part| writer.next().write_der(part));
            yasna::construct_der(|writer| writer.write_sequence(write))
        };

        let [body, algorithm, _] = &parts(certificate)?[..] else { return Err(malformed()) };
        // RFC 5280, section 4.1: version, serial number, signature, issuer, validity, subject, key.
        let mut body = parts(body)?;
        body.get_mut(5..7).ok_or_else(malformed)?.clone_from_slice(&[request.subject.clone(), request.key.clone()]);
        let body = join(&body);

        let signature = self.issuer.key().sign(&body)?;
        let signature = yasna::construct_der(|writer| writer.write_bitvec_bytes(&signature, signature.len() * 8));
        Ok(join(&[body, algorithm.clone(), signature]))
    }
}

/// Whether a certificate for this host could impersonate a server.
fn matches_server_name(host: &str) -> bool {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    let parent = SERVER_NAME.split_once('.').map_or("", |(_, parent)| parent);
    host == SERVER_NAME || host.strip_prefix("*.") == Some(parent)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::KeyPair;

    /// `/O=devs/O=ops/CN=ann`, which rcgen cannot write.
    const IN_TWO_GROUPS: &str = include_str!("csr/in-two-groups.csr");

    #[test]
    fn certificate_has_all_requested_groups() {
        let ca = Ca::generate().unwrap();
        let Request { requester, subject, .. } = Request::parse(IN_TWO_GROUPS).unwrap();
        assert_eq!(
            (requester.name.as_str(), &requester.organizations[..]),
            ("ann", &["devs".to_owned(), "ops".to_owned()][..])
        );

        let lifetime = SignedDuration::from_hours(1);
        let signed = ca.sign_csr(IN_TWO_GROUPS, &["client auth".into()], lifetime).unwrap();
        let (_, pem) = x509_parser::pem::parse_x509_pem(signed.as_bytes()).unwrap();
        let certificate = pem.parse_x509().unwrap();
        assert_eq!(certificate.subject().as_raw(), subject);

        let validity = certificate.validity();
        assert_eq!(validity.not_after.timestamp() - validity.not_before.timestamp(), 3600 + 300);
        assert_eq!(crate::certificate_key_hash(&pem.contents), crate::request_key_hash(IN_TWO_GROUPS).ok());

        let (_, ca_certificate) = x509_parser::pem::parse_x509_pem(ca.certificate().as_bytes()).unwrap();
        let ca_certificate = ca_certificate.parse_x509().unwrap();
        let key = &ca_certificate.public_key().subject_public_key.data;
        let key = ring::signature::UnparsedPublicKey::new(&ring::signature::ECDSA_P256_SHA256_ASN1, key);
        key.verify(certificate.tbs_certificate.as_ref(), &certificate.signature_value.data).expect("signed by the CA");
    }

    #[test]
    fn rejects_the_reserved_server_name() {
        let ca = Ca::generate().unwrap();
        for (host, expected) in [
            ("n1.example.com", true),
            ("server.skiff.internal", false),
            ("Server.Skiff.Internal", false),
            ("*.skiff.internal", false),
            ("a.skiff.internal", true),
        ] {
            let params = CertificateParams::new(vec![host.to_owned()]).unwrap();
            let request = params.serialize_request(&KeyPair::generate().unwrap()).unwrap().pem().unwrap();
            let signed = ca.sign_csr(&request, &["server auth".into()], SignedDuration::from_hours(1));
            assert_eq!(signed.is_ok(), expected, "{host}");
            assert!(expected || signed.is_err_and(|error| error.to_string().contains(host)));
        }
    }
}
