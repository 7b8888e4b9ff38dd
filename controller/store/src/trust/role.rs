//! Authorization of Raft peers: a caller's certificate must carry the DNS name reserved for store members and, with
//! per-member keys, may act only as that member.
//!
//! One CA signs for members, nodes and users, so a valid certificate alone proves nothing: any of them could otherwise
//! forward commands into the log, join, or change the membership. The name that a member verifies when it dials
//! ([`PeerTls::new`]) is therefore also required of callers, on every route of the peer listener.

use super::keys::{PeerKey, key_hash};
use super::tls::PeerTls;
use tonic::service::Interceptor;
use tonic::{Request, Status};
use x509_parser::extensions::GeneralName;

/// Interceptor that admits only members, and attaches the caller's key to the request.
#[derive(Clone)]
pub struct MembersOnly {
    /// None where peers use no TLS, and the network is trusted.
    tls: Option<PeerTls>,
}

impl MembersOnly {
    pub fn new(tls: Option<PeerTls>) -> Self {
        MembersOnly { tls }
    }
}

impl Interceptor for MembersOnly {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let Some(tls) = &self.tls else { return Ok(request) };

        let peer_certs = request.peer_certs();
        let leaf = peer_certs.as_deref().and_then(|chain| chain.first());
        let Some(leaf) = leaf.filter(|leaf| has_dns_name(leaf, tls.name())) else {
            return Err(Status::permission_denied(format!(
                "only members of the store may call this: the certificate does not carry their name, {:?}",
                tls.name()
            )));
        };

        if tls.bound_key().is_some() {
            let key = key_hash(leaf).ok_or_else(|| Status::permission_denied("the certificate cannot be read"))?;
            request.extensions_mut().insert(PeerKey(key));
        }
        Ok(request)
    }
}

/// Whether a DER certificate has exactly `name` among its DNS names. Wildcards do not grant the role.
fn has_dns_name(der: &[u8], name: &str) -> bool {
    let Ok((_, certificate)) = x509_parser::parse_x509_certificate(der) else { return false };
    let Ok(Some(names)) = certificate.subject_alternative_name() else { return false };
    names
        .value
        .general_names
        .iter()
        .any(|entry| matches!(entry, GeneralName::DNSName(dns) if dns.eq_ignore_ascii_case(name)))
}
