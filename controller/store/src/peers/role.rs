//! Who may speak as a member: whoever shows a certificate that carries the members' name, and, where each member has a key of its own, as that member only.
//!
//! One authority signs for members, nodes and people alike, so that a certificate of it alone proves nothing: each of them could forward commands into the log,
//! join, or change who belongs to the group. The name that a member checks when it dials ([`PeerTls::new`]) is asked of those that dial it, too, on
//! every route of the peers' listener.

use crate::peers::keys::{PeerKey, key_hash};
use crate::peers::tls::PeerTls;
use tonic::service::Interceptor;
use tonic::{Request, Status};
use x509_parser::extensions::GeneralName;

/// Lets requests of members pass, and notes by whose key they came.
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
        let shown = request.peer_certs();
        let leaf = shown.as_deref().and_then(|chain| chain.first());
        let Some(leaf) = leaf.filter(|leaf| carries(leaf, tls.name())) else {
            return Err(Status::permission_denied(format!(
                "only members of the store may ask this: the certificate does not carry their name, {:?}",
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

/// Whether a certificate (DER) has `name` among its DNS names, to the letter: a wildcard is no role.
fn carries(der: &[u8], name: &str) -> bool {
    let Ok((_, certificate)) = x509_parser::parse_x509_certificate(der) else { return false };
    let Ok(Some(names)) = certificate.subject_alternative_name() else { return false };
    names.value.general_names.iter().any(|n| matches!(n, GeneralName::DNSName(dns) if dns.eq_ignore_ascii_case(name)))
}
