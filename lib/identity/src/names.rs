//! Reads the names in a certificate that every request checks. A client sends many requests, and parsing is a large
//! part of a small one, so each thread remembers its last certificate.

use std::cell::RefCell;
use std::rc::Rc;

pub(crate) struct Names {
    der: Vec<u8>,
    /// In DER.
    pub issuer: Vec<u8>,
    /// The first of the subject.
    pub organization: Option<String>,
}

impl Names {
    /// `None` if `der` is no certificate.
    pub fn of(der: &[u8]) -> Option<Rc<Names>> {
        thread_local! {
            static LAST: RefCell<Option<Rc<Names>>> = const { RefCell::new(None) };
        }

        LAST.with_borrow_mut(|last| {
            if last.as_ref().is_none_or(|names| names.der != der) {
                *last = Names::parse(der).map(Rc::new);
            }
            last.clone()
        })
    }

    fn parse(der: &[u8]) -> Option<Names> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let organization = certificate.subject().iter_organization().next().and_then(|name| name.as_str().ok());
        Some(Names {
            der: der.to_vec(),
            issuer: certificate.issuer().as_raw().to_vec(),
            organization: organization.map(String::from),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn certificate(organization: &str) -> Vec<u8> {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::OrganizationName, organization);
        params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().der().to_vec()
    }

    #[test]
    fn no_certificate_gets_the_names_of_the_previous_one() {
        let first = certificate("a");
        let second = certificate("b");
        for (der, expect) in
            [(&first[..], Some("a")), (&first[..], Some("a")), (&second[..], Some("b")), (&second[1..], None)]
        {
            assert_eq!(Names::of(der).and_then(|names| names.organization.clone()).as_deref(), expect);
        }
    }
}
