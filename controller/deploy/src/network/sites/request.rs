//! Requests a site's start page from the proxy at one address, whatever DNS has for its host.

use anyhow::Context as _;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty};
use hyper::{Request, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use skiff_types::keys::{GRPC_CHECK_PATH, NO_RULE};
use std::cell::Cell;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
/// Some applications compile their pages on the first request.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// For a site that is not known to speak gRPC.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The PROXY protocol's header for a connection that is not relayed.
const PROXY_HEADER: &[u8] = b"PROXY UNKNOWN\r\n";
const GRPC: &str = "application/grpc";

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Page,
    GrpcCall,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// The application has responded without an error of its own or of the proxy.
    Served(StatusCode),
    /// With the reason.
    Failed(String),
    /// This machine cannot connect to the address.
    Unreachable,
}

/// The proxy holds a request to a new pod that does not listen, so `wait_max` can shorten the wait for a response.
///
/// A gRPC server may respond to nothing but calls. `is_grpc` remembers that, because each request for a page would
/// count as one of its errors.
pub async fn check(url: &Uri, address: IpAddr, wait_max: Duration, is_grpc: &Cell<bool>) -> Reply {
    if is_grpc.get() {
        return request(Kind::GrpcCall, url, address, wait_max).await;
    }

    let for_page = request(Kind::Page, url, address, wait_max).await;
    if for_page != judge(StatusCode::BAD_GATEWAY, &[]) {
        return for_page;
    }

    let for_call = request(Kind::GrpcCall, url, address, wait_max.min(CALL_TIMEOUT)).await;
    if !matches!(for_call, Reply::Served(_)) {
        return for_page;
    }
    is_grpc.set(true);
    for_call
}

async fn request(kind: Kind, url: &Uri, address: IpAddr, wait_max: Duration) -> Reply {
    let is_secure = url.scheme_str() == Some("https");
    let port = url.port_u16().unwrap_or(if is_secure { 443 } else { 80 });
    let Ok(Ok(tcp)) = timeout(CONNECT_TIMEOUT, TcpStream::connect((address, port))).await else {
        return Reply::Unreachable;
    };

    let exchange = async {
        let direct = get_over(tcp, kind, url).await;
        if direct.is_ok() {
            return direct;
        }

        // The proxy closes a connection without the header if this machine is in a load balancer's network. If it
        // expects no header, it takes one for a bad request.
        match get_with_header(kind, url, (address, port)).await {
            Ok(Reply::Served(StatusCode::BAD_REQUEST)) | Err(_) => direct,
            reply => reply,
        }
    };

    let limit = RESPONSE_TIMEOUT.min(wait_max);
    match timeout(limit, exchange).await {
        Ok(Ok(reply)) => reply,
        Ok(Err(error)) => Reply::Failed(format!("{error:#}")),
        Err(_) => Reply::Failed(format!("no response within {limit:?}")),
    }
}

async fn get_with_header(kind: Kind, url: &Uri, address: (IpAddr, u16)) -> anyhow::Result<Reply> {
    let mut tcp = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
    tcp.write_all(PROXY_HEADER).await?;
    get_over(tcp, kind, url).await
}

async fn get_over(tcp: TcpStream, kind: Kind, url: &Uri) -> anyhow::Result<Reply> {
    if url.scheme_str() != Some("https") {
        return send(tcp, kind, url).await;
    }

    // A private CA is unknown here. The servers check that the certificate has not expired.
    let connector = TlsConnector::from(Arc::new(skiff_identity::insecure_client(None)?));
    let name = url.host().unwrap_or_default().to_owned().try_into()?;
    send(connector.connect(name, tcp).await.context("the TLS handshake failed")?, kind, url).await
}

async fn send(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    kind: Kind,
    url: &Uri,
) -> anyhow::Result<Reply> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let _connection = AbortOnDropHandle::new(tokio::spawn(connection));

    let authority = url.authority().context("the URL has no host")?.as_str();
    let request = match kind {
        Kind::Page => Request::get(url.path()).header("accept", "*/*"),
        Kind::GrpcCall => {
            let path = format!("{}{GRPC_CHECK_PATH}", url.path().trim_end_matches('/'));
            Request::post(path).header("content-type", GRPC).header("te", "trailers")
        }
    };
    let request = request.header("host", authority).header("user-agent", "skiff-compose");
    let mut response = sender.send_request(request.body(Empty::<Bytes>::new())?).await?;

    let status = response.status();
    let has_grpc_type =
        response.headers().get("content-type").is_some_and(|name| name.as_bytes().starts_with(GRPC.as_bytes()));
    if kind == Kind::GrpcCall && !has_grpc_type {
        return Ok(Reply::Failed(format!("it responds to a gRPC call with {status}")));
    }

    let first_frame = if status == StatusCode::NOT_FOUND { response.frame().await.transpose()? } else { None };
    Ok(judge(status, &first_frame.and_then(|frame| frame.into_data().ok()).unwrap_or_default()))
}

/// An API may have no start page, and a login may guard it, so the application's own 4xx counts as served.
pub fn judge(status: StatusCode, body: &[u8]) -> Reply {
    if status == StatusCode::NOT_FOUND && body.starts_with(NO_RULE.as_bytes()) {
        Reply::Failed("the proxy has no route for it".into())
    } else if status.is_server_error() {
        Reply::Failed(format!("it responds with {status}"))
    } else {
        Reply::Served(status)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_response_of_a_working_application_counts() {
        for (code, body, expected) in [
            (200, "", true),
            (302, "", true),
            (401, "", true),
            (404, "not found", true),
            (404, NO_RULE, false),
            (500, "", false),
            (502, "", false),
        ] {
            let status = StatusCode::from_u16(code).unwrap();
            assert_eq!(judge(status, body.as_bytes()) == Reply::Served(status), expected, "{code} {body}");
        }
    }
}
