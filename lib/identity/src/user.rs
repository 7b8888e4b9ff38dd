//! Private keys and certificate signing requests for kubeconfigs.
//!
//! These keys are RSA, unlike all others. Without BouncyCastle, which Spark does not ship, Java's fabric8 client cannot
//! load an EC key in any encoding.

use crate::Error;
use rcgen::{KeyPair, PublicKeyData as _, SigningKey as _};
use rsa::pkcs8::{EncodePrivateKey as _, LineEnding};
use yasna::models::ObjectIdentifier;

const KEY_BITS: usize = 2048;
const COMMON_NAME: &[u64] = &[2, 5, 4, 3];
const ORGANIZATION: &[u64] = &[2, 5, 4, 10];
const SHA256_WITH_RSA: &[u64] = &[1, 2, 840, 113_549, 1, 1, 11];

/// Generates a key in PKCS#8 PEM. The search for primes takes far longer than generating an EC key.
pub fn generate_key() -> Result<String, Error> {
    let key = rsa::PrivateKey::new(&mut rand::rng(), KEY_BITS).map_err(|error| Error::UserKey(error.to_string()))?;
    let pem = key.to_pkcs8_pem(LineEnding::LF).map_err(|error| Error::UserKey(error.to_string()))?;
    Ok(String::clone(&pem))
}

/// Builds a CSR (PEM, RFC 2986) for a key from [`generate_key`]. rcgen's own would keep only one of the groups.
pub fn request(key: &str, name: &str, groups: &[String]) -> Result<String, Error> {
    let key = KeyPair::from_pem_and_sign_algo(key, &rcgen::PKCS_RSA_SHA256)?;
    let attributes = groups.iter().map(|group| (ORGANIZATION, group.as_str())).chain([(COMMON_NAME, name)]);

    let info = yasna::construct_der(|writer| {
        writer.write_sequence(|info| {
            info.next().write_u8(0);
            info.next()
                .write_sequence(|subject| attributes.for_each(|attribute| write_attribute(subject.next(), attribute)));
            info.next().write_der(&key.subject_public_key_info());
            info.next().write_tagged_implicit(yasna::Tag::context(0), |extensions| extensions.write_set_of(|_| {}));
        });
    });

    let signature = key.sign(&info)?;
    let der = yasna::construct_der(|writer| {
        writer.write_sequence(|request| {
            request.next().write_der(&info);
            request.next().write_sequence(|algorithm| {
                algorithm.next().write_oid(&ObjectIdentifier::from_slice(SHA256_WITH_RSA));
                algorithm.next().write_null();
            });
            request.next().write_bitvec_bytes(&signature, signature.len() * 8);
        });
    });
    Ok(pem::encode(&pem::Pem::new("CERTIFICATE REQUEST", der)))
}

fn write_attribute(writer: yasna::DERWriter<'_>, (oid, text): (&[u64], &str)) {
    writer.write_set(|set| {
        set.next().write_sequence(|attribute| {
            attribute.next().write_oid(&ObjectIdentifier::from_slice(oid));
            attribute.next().write_utf8_string(text);
        });
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::CsrSubject;

    #[test]
    fn request_has_every_group_and_an_rsa_key() {
        let key = generate_key().unwrap();
        let groups = ["devs", "a/b,O=c", "büro"].map(String::from);
        assert_eq!(KeyPair::from_pem(&key).unwrap().algorithm(), &rcgen::PKCS_RSA_SHA256);
        let subject = CsrSubject::of(&request(&key, "ann@example.com", &groups).unwrap()).unwrap();
        assert_eq!((subject.name.as_str(), &subject.organizations[..]), ("ann@example.com", &groups[..]));
    }
}
