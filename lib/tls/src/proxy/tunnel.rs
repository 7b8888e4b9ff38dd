//! Opens a tunnel through an HTTP, HTTPS or SOCKS5 proxy. The proxy resolves the target's name.

use crate::trust::ServerTrust;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use rustls::pki_types::ServerName;
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

const RESPONSE_BYTES_MAX: usize = 16 << 10;

/// A connection, with any layers of TLS.
pub type Stream = Box<dyn Io>;

pub trait Io: AsyncRead + AsyncWrite + Send + Sync + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Io for T {}

#[derive(Clone)]
pub struct Proxy {
    protocol: Protocol,
    host: String,
    port: u16,
    /// The user and the password.
    login: Option<[Vec<u8>; 2]>,
}

#[derive(Clone, Copy, PartialEq)]
enum Protocol {
    Http,
    Https,
    Socks5,
}

/// The messages omit the URL, which may contain a password.
#[derive(Debug, thiserror::Error)]
pub enum InvalidProxy {
    #[error("the scheme {0}:// is not supported")]
    Scheme(String),
    #[error("not a URL")]
    Syntax,
    #[error("the port is not a number up to 65535")]
    Port,
}

impl std::fmt::Debug for Proxy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Proxy({})", self.address())
    }
}

impl Proxy {
    /// Parses `[SCHEME://][USER:PASSWORD@]HOST[:PORT]`.
    pub fn parse(url: &str) -> Result<Proxy, InvalidProxy> {
        let (scheme, rest) = url.trim().split_once("://").unwrap_or(("http", url.trim()));
        let (protocol, default_port) = match scheme.to_ascii_lowercase().as_str() {
            "http" => (Protocol::Http, 80),
            "https" => (Protocol::Https, 443),
            "socks5" | "socks5h" => (Protocol::Socks5, 1080),
            _ => return Err(InvalidProxy::Scheme(scheme.into())),
        };

        let (userinfo, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let uri: http::Uri = format!("http://{rest}").parse().map_err(|_| InvalidProxy::Syntax)?;
        let address = uri.authority().ok_or(InvalidProxy::Syntax)?;
        if address.port().is_none() && address.as_str() != address.host() {
            return Err(InvalidProxy::Port);
        }

        let (user, password) = userinfo.split_once(':').unwrap_or((userinfo, ""));
        let login = [user, password].map(|part| percent_encoding::percent_decode_str(part).collect());
        Ok(Proxy {
            protocol,
            host: address.host().to_owned(),
            port: address.port_u16().unwrap_or(default_port),
            login: (!userinfo.is_empty()).then_some(login),
        })
    }

    /// `host:port`
    pub fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    /// Turns a connection to [`Proxy::address`] into one to `host`, which has no brackets.
    pub async fn tunnel(&self, tcp: TcpStream, host: &str, port: u16) -> io::Result<Stream> {
        let mut stream = self.secure(tcp).await?;
        match self.protocol {
            Protocol::Socks5 => self.socks_connect(&mut stream, host, port).await?,
            Protocol::Http | Protocol::Https => self.http_connect(&mut stream, host, port).await?,
        }
        Ok(stream)
    }

    /// Whether requests without TLS go to the proxy itself. Such proxies usually deny tunnels to port 80.
    pub(crate) fn forwards_requests(&self) -> bool {
        self.protocol != Protocol::Socks5
    }

    /// The value of `Proxy-Authorization`.
    pub(crate) fn authorization(&self) -> Option<String> {
        self.login.as_ref().map(|login| format!("Basic {}", STANDARD.encode(login.join(&b':'))))
    }

    /// Adds the TLS of an `https://` proxy.
    pub(crate) async fn secure(&self, tcp: TcpStream) -> io::Result<Stream> {
        if self.protocol != Protocol::Https {
            return Ok(Box::new(tcp));
        }

        let name = ServerName::try_from(self.host.trim_matches(['[', ']']).to_owned()).map_err(io::Error::other)?;
        let connector = TlsConnector::from(Arc::new(ServerTrust::system().client(None)));
        Ok(Box::new(connector.connect(name, Box::new(tcp) as Stream).await?))
    }

    async fn http_connect(&self, stream: &mut Stream, host: &str, port: u16) -> io::Result<()> {
        let target = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        let login = self.authorization().map(|value| format!("Proxy-Authorization: {value}\r\n")).unwrap_or_default();
        stream.write_all(format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{login}\r\n").as_bytes()).await?;
        stream.flush().await?;

        // Whatever follows the head comes from the target.
        let mut head = Vec::new();
        while !head.ends_with(b"\n\r\n") && !head.ends_with(b"\n\n") && head.len() < RESPONSE_BYTES_MAX {
            head.push(stream.read_u8().await?);
        }

        let head = String::from_utf8_lossy(&head);
        let status = head.lines().next().unwrap_or_default();
        match status.split(' ').nth(1) {
            Some("200") => Ok(()),
            Some("407") => Err(io::Error::other(format!("{status:?}; put a valid USER:PASSWORD@ in the proxy's URL"))),
            _ => Err(io::Error::other(format!("{status:?}"))),
        }
    }

    /// RFC 1928, and RFC 1929 for the password.
    async fn socks_connect(&self, stream: &mut Stream, host: &str, port: u16) -> io::Result<()> {
        stream.write_all(if self.login.is_some() { &[5, 2, 0, 2] } else { &[5, 1, 0] }).await?;
        let is_admitted = match (stream.read_u16().await?, &self.login) {
            (0x0502, Some([user, password])) => {
                stream.write_all(&[vec![1], with_length(user)?, with_length(password)?].concat()).await?;
                stream.read_u16().await?.to_be_bytes()[1] == 0
            }
            (method, _) => method == 0x0500,
        };
        if !is_admitted {
            return Err(io::Error::other(
                "SOCKS5 authentication failed; put a valid USER:PASSWORD@ in the proxy's URL",
            ));
        }

        stream.write_all(&[&[5, 1, 0, 3], &with_length(host.as_bytes())?[..], &port.to_be_bytes()].concat()).await?;
        let [_, code, _, address_type] = stream.read_u32().await?.to_be_bytes();
        if code != 0 {
            return Err(io::Error::other(format!("SOCKS5 error {code}")));
        }

        let address_bytes = match address_type {
            1 => 4,
            4 => 16,
            _ => usize::from(stream.read_u8().await?),
        };
        stream.read_exact(&mut vec![0; address_bytes + 2]).await.map(drop)
    }
}

fn with_length(field: &[u8]) -> io::Result<Vec<u8>> {
    let length = u8::try_from(field.len()).map_err(|_| io::Error::other("a SOCKS5 field has at most 255 bytes"))?;
    Ok([&[length], field].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns what the proxy received, and what came out of the tunnel.
    async fn exchange(url: &str, replies: &str) -> io::Result<[String; 2]> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let tcp = TcpStream::connect(listener.local_addr()?).await?;
        let (mut proxy, _) = listener.accept().await?;
        proxy.write_all(replies.as_bytes()).await?;
        proxy.shutdown().await?;

        let mut texts = <[String; 2]>::default();
        Proxy::parse(url).unwrap().tunnel(tcp, "::2", 1).await?.read_to_string(&mut texts[1]).await?;
        proxy.read_to_string(&mut texts[0]).await?;
        Ok(texts)
    }

    #[tokio::test]
    async fn a_tunnel_sends_the_decoded_password_and_loses_no_data() {
        let connect = "CONNECT [::2]:1 HTTP/1.1\r\nHost: [::2]:1\r\nProxy-Authorization: Basic dTpA\r\n\r\n";
        assert_eq!(exchange("u:%40@p", "HTTP/1.0 200\r\n\r\nhi").await.unwrap(), [connect, "hi"]);

        let socks = exchange("socks5://u:%40@p", "\x05\x02\x01\0\x05\0\0\x01addrpohi").await.unwrap();
        assert_eq!(socks, ["\x05\x02\0\x02\x01\x01u\x01@\x05\x01\0\x03\x03::2\0\x01", "hi"]);
    }

    #[tokio::test]
    async fn a_rejected_password_is_explained() {
        for (url, replies) in [("p", "HTTP/1.1 407 No\r\n\r\n"), ("socks5://u:x@p", "\x05\x02\x01\x01")] {
            assert!(exchange(url, replies).await.unwrap_err().to_string().contains("USER:PASSWORD"), "{url}");
        }
    }
}
