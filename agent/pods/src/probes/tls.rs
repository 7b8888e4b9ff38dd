//! TLS for HTTPS probes, without certificate verification.
//!
//! A probe only checks that a local pod responds. Its certificate is usually self-signed, and nothing secret is sent.

use skiff_tls::trust::ServerTrust;
use std::io;
use std::sync::{Arc, LazyLock};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::ServerName;

/// A plaintext or TLS stream.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Performs the TLS handshake.
pub async fn wrap(stream: TcpStream, host: &str) -> io::Result<TlsStream<TcpStream>> {
    static CONNECTOR: LazyLock<TlsConnector> = LazyLock::new(|| Arc::new(ServerTrust::Anyone.client(None)).into());

    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    CONNECTOR.connect(name, stream).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio_rustls::rustls::pki_types::PrivateKeyDer;
    use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
    use tokio_rustls::{TlsAcceptor, rustls::ServerConfig};

    #[tokio::test]
    async fn a_certificate_that_webpki_cannot_parse_is_accepted() {
        // An Ed25519 key in PKCS #8 (RFC 8410).
        let key = [&b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20"[..], &[7; 32]].concat();
        let provider = skiff_tls::provider();
        let key = provider.key_provider.load_private_key(PrivateKeyDer::Pkcs8(key.into())).unwrap();
        let certificate = SingleCertAndKey::from(CertifiedKey::new(vec![b"not X.509 v3".to_vec().into()], key));
        let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
        let acceptor =
            TlsAcceptor::from(Arc::new(config.with_no_client_auth().with_cert_resolver(Arc::new(certificate))));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (client, server) =
            tokio::join!(wrap(stream, "localhost"), acceptor.accept(listener.accept().await.unwrap().0));

        client.unwrap();
        assert_eq!(server.unwrap().get_ref().1.server_name(), Some("localhost"));
    }
}
