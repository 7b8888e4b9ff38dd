//! Every rule against every kind of certificate.

use super::*;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use std::time::Duration;

const NAME: &str = "web.example";

fn params(subject: &str, is_ca: bool) -> CertificateParams {
    let mut params = CertificateParams::new([NAME.to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, subject);
    if is_ca {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    }
    params
}

#[test]
fn each_rule_accepts_only_its_certificates() {
    let ca_key = KeyPair::generate().unwrap();
    let ca = params("ca", true).self_signed(&ca_key).unwrap().der().clone();
    let issuer = Issuer::new(params("ca", true), ca_key);
    let key = KeyPair::generate().unwrap();
    let leaves = [
        ("issued", params("web", false).signed_by(&key, &issuer).unwrap().der().clone()),
        ("issued-as-ca", params("web", true).signed_by(&key, &issuer).unwrap().der().clone()),
        ("the-ca", ca.clone()),
        ("stranger", params("ca", true).self_signed(&key).unwrap().der().clone()),
    ];

    let cas = vec![ca.clone()];
    let accepted = |trust: &ServerTrust, name: &str, now| {
        let name = ServerName::try_from(name).unwrap();
        let leaves = leaves.iter().filter(|(_, leaf)| trust.verify_server_cert(leaf, &cas, &name, &[], now).is_ok());
        leaves.map(|(label, _)| *label).collect::<Vec<_>>().join(" ")
    };

    let roots = Arc::new(roots::store(cas.clone()));
    let for_name = |name| ServerTrust::CasForNames { roots: roots.clone(), names: vec![name] };
    let with_hash = |hash| ServerTrust::ClusterCa { hash, name: NAME.try_into().unwrap() };
    let all = "issued issued-as-ca the-ca stranger";
    let far_future = UnixTime::since_unix_epoch(Duration::from_secs(1 << 37));

    for (trust, by_name, by_other_name, expired) in [
        (ServerTrust::Anyone, all, all, all),
        (ServerTrust::AnyCertificate, all, all, all),
        (ServerTrust::AnyV3Certificate, all, all, all),
        (ServerTrust::Cas(roots.clone()), "issued", "", ""),
        (ServerTrust::Cas(RootCertStore::empty().into()), "", "", ""),
        (for_name(AltName::Host(NAME.into())), "issued", "issued", ""),
        (for_name(AltName::Uri(NAME.into())), "", "", ""),
        (ServerTrust::CasOrOwn { roots: roots.clone(), own: cas.clone() }, "issued the-ca", "", ""),
        (ServerTrust::Bundle { roots: roots.clone(), certificates: cas.clone() }, "issued issued-as-ca the-ca", "", ""),
        (with_hash(sha256(&ca)), "issued", "issued", ""),
        (with_hash(sha256(b"another CA")), "", "", ""),
    ] {
        assert_eq!(accepted(&trust, NAME, UnixTime::now()), by_name, "{trust:?}");
        assert_eq!(accepted(&trust, "other.example", UnixTime::now()), by_other_name, "{trust:?}");
        assert_eq!(accepted(&trust, NAME, far_future), expired, "{trust:?}");
    }
}

#[test]
fn another_cluster_is_recognised_inside_io_errors() {
    let wrap = |error: rustls::Error| std::io::Error::other(std::io::Error::other(error));
    assert!(is_other_cluster(&wrap(other_cluster())));
    assert!(!is_other_cluster(&wrap(rustls::Error::DecryptError)));
}
