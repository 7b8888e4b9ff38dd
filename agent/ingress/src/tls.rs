//! How TLS begins: the client's first message is read before anybody answers, because the name in it says whether this node answers or a pod.

use std::io;
use std::sync::Arc;

use rustls::server::{Accepted, Acceptor, ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ConfigBuilder, ServerConfig, WantsVerifier};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::sync::watch;

use crate::routes::Entry;
use crate::table::Table;
use crate::trust::Verifier;

const HELLO_BYTES_MAX: usize = 64 << 10;

/// Chooses the certificate by the name that a client asks for, from the newest table.
#[derive(Debug)]
struct ByName(watch::Receiver<Arc<Table>>, Entry);

impl ResolvesServerCert for ByName {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let (table, name) = (self.0.borrow(), name(&hello));
        table.certificates.find(table.routes.site(self.1, &name)?, &name, hello.signature_schemes()).cloned()
    }
}

/// Empty where the client asks for none.
pub fn name(hello: &ClientHello<'_>) -> String {
    hello.server_name().unwrap_or_default().trim_end_matches('.').to_ascii_lowercase()
}

/// How the handshakes of one port are answered.
pub struct Configs {
    pub http: Arc<ServerConfig>,
    /// For TLS with anything inside, so no protocol is agreed on.
    pub opaque: Arc<ServerConfig>,
    builder: ConfigBuilder<ServerConfig, WantsVerifier>,
}

impl Configs {
    pub fn new(table: watch::Receiver<Arc<Table>>, entry: Entry) -> Result<Configs, rustls::Error> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let mut opaque = builder.clone().with_no_client_auth().with_cert_resolver(Arc::new(ByName(table, entry)));
        opaque.ticketer = rustls::crypto::ring::Ticketer::new()?;
        let mut http = opaque.clone();
        http.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(Configs { http: Arc::new(http), opaque: Arc::new(opaque), builder })
    }

    /// For clients that must show a certificate. No session is taken up again: it may have begun before they had to, or under another authority.
    pub fn demanding(&self, verifier: &Verifier) -> Arc<ServerConfig> {
        let builder = self.builder.clone().with_client_cert_verifier(verifier.made.clone());
        let mut config = builder.with_cert_resolver(self.http.cert_resolver.clone());
        config.alpn_protocols.clone_from(&self.http.alpn_protocols);
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Arc::new(config)
    }
}

/// The first message, and all bytes that were read for it.
pub async fn hello(stream: &mut TcpStream) -> io::Result<(Accepted, Vec<u8>)> {
    let (mut acceptor, mut heard) = (Acceptor::default(), Vec::with_capacity(2048));
    loop {
        let known = heard.len();
        if known > HELLO_BYTES_MAX || stream.read_buf(&mut heard).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let mut new = &heard[known..];
        while !new.is_empty() && acceptor.read_tls(&mut new)? > 0 {}
        match acceptor.accept() {
            Ok(Some(accepted)) => return Ok((accepted, heard)),
            Ok(None) => {}
            Err((error, mut alert)) => {
                let mut why = Vec::new();
                alert.write_all(&mut why)?;
                let _ = stream.try_write(&why);
                return Err(io::Error::other(error));
            }
        }
    }
}
