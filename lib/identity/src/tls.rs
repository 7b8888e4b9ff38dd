//! TLS server and client configurations.
//!
//! Peers and agents verify a role name in the certificate ([`crate::SERVER_NAME`]), so addresses can change without
//! reissuing certificates. A joining node has only the CA hash from its token, and accepts a server whose chain
//! includes the CA with that hash.

use crate::ca::CertPair;
use crate::reloadable::ReloadableCert;
use crate::trust::Trust;
use crate::{Error, SERVER_NAME};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ServerConfig};
use skiff_tls::provider;
use skiff_tls::trust::ServerTrust;
use std::sync::Arc;

/// A server configuration with optional client certificates from `ca`. Clients without one are authenticated by other
/// means.
pub fn server(ca: &str, identity: &CertPair) -> Result<Arc<ServerConfig>, Error> {
    server_with(&Trust::new(ca)?, &ReloadableCert::new(identity.clone())?)
}

/// Like [`server`], with a certificate and CAs that can be replaced at run time.
pub fn server_with(trust: &Trust, identity: &ReloadableCert) -> Result<Arc<ServerConfig>, Error> {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(Arc::new(trust.clone()))
        .with_cert_resolver(Arc::new(identity.clone()));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

/// A client configuration that trusts `ca`, with an optional client certificate. The caller sets ALPN.
pub fn client(ca: &str, identity: Option<&CertPair>) -> Result<ClientConfig, Error> {
    let identity = identity.map(|identity| ReloadableCert::new(identity.clone())).transpose()?;
    client_with(&Trust::new(ca)?, identity.as_ref())
}

/// Like [`client`], with a certificate and CAs that can be replaced at run time.
pub fn client_with(trust: &Trust, identity: Option<&ReloadableCert>) -> Result<ClientConfig, Error> {
    Ok(client_trusting(ServerTrust::RotatingCas(Arc::new(trust.clone())), identity))
}

/// A client configuration that does not verify the server's certificate.
pub fn insecure_client(identity: Option<&ReloadableCert>) -> Result<ClientConfig, Error> {
    Ok(client_trusting(ServerTrust::AnyCertificate, identity))
}

/// A client configuration with any rule for servers.
pub fn client_trusting(trust: ServerTrust, identity: Option<&ReloadableCert>) -> ClientConfig {
    trust.client(identity.map(|identity| Arc::new(identity.clone()) as _))
}

/// A client configuration that trusts the CA with this hash.
pub fn joining_client(ca_hash: &str) -> Result<ClientConfig, Error> {
    Ok(ServerTrust::ClusterCa { hash: ca_hash.to_owned(), name: server_name() }.client(None))
}

/// The server name that in-cluster clients verify.
pub fn server_name() -> ServerName<'static> {
    ServerName::try_from(SERVER_NAME).unwrap_or_else(|_| unreachable!("a constant DNS name"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crypto::certificates;
    use crate::{Ca, Subject};
    use std::io::Write as _;

    /// Runs a handshake in memory and returns the client's result.
    fn handshake(client: ClientConfig, server: Arc<ServerConfig>) -> Result<(), String> {
        let mut client = rustls::ClientConnection::new(Arc::new(client), server_name()).unwrap();
        let mut server = rustls::ServerConnection::new(server).unwrap();
        for _ in 0..8 {
            let mut wire = Vec::new();
            client.write_tls(&mut wire).unwrap();
            server.read_tls(&mut &wire[..]).unwrap();
            server.process_new_packets().map_err(|e| e.to_string())?;
            let mut wire = Vec::new();
            server.write_tls(&mut wire).unwrap();
            client.read_tls(&mut &wire[..]).unwrap();
            client.process_new_packets().map_err(|e| e.to_string())?;
        }

        client.writer().write_all(b"x").map_err(|e| e.to_string())?;
        if client.is_handshaking() { Err("not finished".into()) } else { Ok(()) }
    }

    #[test]
    fn joining_client_accepts_only_token_ca() {
        let cluster_ca = Ca::generate().unwrap();
        let foreign_ca = Ca::generate().unwrap();
        let subject = Subject::Server { name: "s1".into(), names: vec![], addresses: vec![] };
        let serve = |ca: &Ca| server(ca.certificate(), &ca.issue(&subject).unwrap()).unwrap();
        let joining = || joining_client(&cluster_ca.hash().unwrap()).unwrap();

        handshake(joining(), serve(&cluster_ca)).unwrap();
        let error = handshake(joining(), serve(&foreign_ca)).unwrap_err();
        assert!(error.contains("another cluster"), "{error}");
    }

    #[test]
    fn handshakes_succeed_during_ca_rotation() {
        let old = Ca::generate().unwrap();
        let new = Ca::generate().unwrap();
        let subject = Subject::Server { name: "s1".into(), names: vec![], addresses: vec![] };
        let issued = |ca: &Ca| ReloadableCert::new(ca.issue(&subject).unwrap()).unwrap();
        let trust = Trust::new(old.certificate()).unwrap();
        let server_cert = issued(&old);
        let client_cert = issued(&old);
        let server = server_with(&trust, &server_cert).unwrap();
        let dial = |cert: &ReloadableCert| handshake(client_with(&trust, Some(cert)).unwrap(), server.clone());
        let leaf = |cert: &ReloadableCert| certificates(&cert.pair().certificate).unwrap()[0].to_vec();

        dial(&client_cert).unwrap();
        assert!(dial(&issued(&new)).is_err(), "not trusted yet");

        trust.replace(&format!("{}{}", old.certificate(), new.certificate())).unwrap();
        dial(&client_cert).unwrap();
        dial(&issued(&new)).unwrap();

        server_cert.replace(issued(&new).pair()).unwrap();
        dial(&client_cert).unwrap();

        trust.replace(new.certificate()).unwrap();
        assert!(dial(&client_cert).is_err(), "not trusted any more");
        assert!(!trust.is_trusted_issuer(&leaf(&client_cert)) && trust.is_trusted_issuer(&leaf(&server_cert)));
        dial(&issued(&new)).unwrap();

        assert!(trust.replace("nothing").is_err());
        dial(&issued(&new)).unwrap();
    }

    #[test]
    fn node_certificate_is_rejected_as_server() {
        let ca = Ca::generate().unwrap();
        let node = ca.issue(&Subject::Node { name: "n1".into() }).unwrap();
        let impostor = server(ca.certificate(), &node).unwrap();
        assert!(handshake(client(ca.certificate(), None).unwrap(), impostor).is_err());
    }
}
