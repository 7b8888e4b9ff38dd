//! Test CAs and certificates, written to files.

use crate::support::Dir;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
};

pub struct TestCa {
    name: String,
    issuer: Issuer<'static, KeyPair>,
}

impl TestCa {
    /// Writes NAME.crt.
    pub fn new(dir: &Dir, name: &str) -> anyhow::Result<TestCa> {
        let key = KeyPair::generate()?;
        let mut params = CertificateParams::new(Vec::new())?;
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        std::fs::write(dir.sub(&format!("{name}.crt")), params.self_signed(&key)?.pem())?;
        Ok(TestCa { name: name.to_owned(), issuer: Issuer::new(params, key) })
    }

    /// Writes NAME.crt and NAME.key with these subject names.
    pub fn issue(&self, dir: &Dir, name: &str, names: &[&str]) -> anyhow::Result<()> {
        let key = KeyPair::generate()?;
        let mut params = CertificateParams::new(names.iter().map(|n| (*n).to_owned()).collect::<Vec<_>>())?;
        params.distinguished_name.push(DnType::CommonName, name);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        std::fs::write(dir.sub(&format!("{name}.crt")), params.signed_by(&key, &self.issuer)?.pem())?;
        std::fs::write(dir.sub(&format!("{name}.key")), key.serialize_pem())?;
        Ok(())
    }

    pub fn file(&self, dir: &Dir) -> String {
        dir.arg(&format!("{}.crt", self.name))
    }
}
