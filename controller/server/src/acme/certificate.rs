//! Reads a stored certificate, and decides when to renew it.

use instant_acme::CertificateIdentifier;
use jiff::{SignedDuration, Timestamp};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeSet;
use std::ops::Range;
use x509_parser::extensions::{GeneralName, ParsedExtension};

/// A certificate that lives at most this long is renewed at half its lifetime.
const SHORT_LIFETIME: SignedDuration = SignedDuration::from_hours(10 * 24);
/// A tenant can write the certificate, and its identifier goes into a URL.
const IDENTIFIER_BYTES_MAX: usize = 64;

#[derive(Clone, Debug)]
pub struct Certificate {
    pub validity: Range<Timestamp>,
    /// Its name at the CA (RFC 9773, section 4.1).
    pub id: Option<CertificateIdentifier<'static>>,
}

impl Certificate {
    /// Reads the first certificate of a chain. `None` if it does not cover all `hosts`.
    pub fn covering(pem: &[u8], hosts: &BTreeSet<String>) -> Option<Certificate> {
        let (_, first) = x509_parser::pem::parse_x509_pem(pem).ok()?;
        let certificate = first.parse_x509().ok()?;
        let names = &certificate.subject_alternative_name().ok()??.value.general_names;
        if !hosts.iter().all(|host| names.contains(&GeneralName::DNSName(host))) {
            return None;
        }

        let issuer = certificate.iter_extensions().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(authority) => Some(authority.key_identifier.as_ref()?.0),
            _ => None,
        });
        let serial = certificate.raw_serial();
        let issuer = issuer.filter(|issuer| issuer.len().max(serial.len()) <= IDENTIFIER_BYTES_MAX);

        let start = Timestamp::from_second(certificate.validity().not_before.timestamp()).ok()?;
        let end = Timestamp::from_second(certificate.validity().not_after.timestamp()).ok()?;
        let id = issuer.map(|issuer| CertificateIdentifier::new(issuer.into(), serial.into()));
        Some(Certificate { validity: start..end, id })
    }

    /// A time within the `window` that the CA suggests, but no later than 5/6 of the lifetime. Every leader picks the
    /// same one. Without a window, it is at 2/3 of the lifetime.
    pub fn renewal(&self, window: Option<&Range<Timestamp>>) -> Timestamp {
        let (Some(window), Some(id)) = (window, &self.id) else {
            let is_short = self.validity.end.duration_since(self.validity.start) <= SHORT_LIFETIME;
            return point(&self.validity, if is_short { 3 } else { 4 }, 6);
        };

        let share = Sha256::digest(id.serial.as_bytes())[0];
        point(window, share.into(), 256).min(point(&self.validity, 5, 6))
    }
}

fn point(range: &Range<Timestamp>, numerator: i32, denominator: i32) -> Timestamp {
    range.start + range.end.duration_since(range.start) / denominator * numerator
}

#[cfg(test)]
mod tests {
    use super::*;

    fn day(number: i64) -> Timestamp {
        Timestamp::from_second(number * 86_400).unwrap()
    }

    /// Valid from day 0, with the serial number of the example in RFC 9773.
    fn pem(days: u64) -> String {
        let mut params = rcgen::CertificateParams::new(["a".into(), "b".into()]).unwrap();
        params.not_before = rcgen::date_time_ymd(1970, 1, 1);
        params.not_after = params.not_before + std::time::Duration::from_secs(days * 86_400);
        params.serial_number = Some(0x8765_4321.into());
        params.use_authority_key_identifier_extension = true;
        params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().pem()
    }

    fn read(days: u64) -> Certificate {
        Certificate::covering(pem(days).as_bytes(), &["b".into()].into()).unwrap()
    }

    #[test]
    fn a_certificate_must_cover_every_host() {
        assert_eq!(read(90).id.unwrap().serial, "AIdlQyE");
        assert!(Certificate::covering(pem(90).as_bytes(), &["b".into(), "c".into()].into()).is_none());
        assert!(Certificate::covering(b"none", &BTreeSet::new()).is_none());
    }

    #[test]
    fn renews_within_the_cas_window_or_by_the_lifetime() {
        assert_eq!(read(90).renewal(None), day(60));
        assert_eq!(read(6).renewal(None), day(3));
        assert_eq!(read(90).renewal(Some(&(day(100)..day(101)))), day(75));

        for window in [day(1)..day(2), day(61)..day(63)] {
            assert!(window.contains(&read(90).renewal(Some(&window))));
        }
    }
}
