//! Extracts and validates a request's host and path, for HTTP/1 and HTTP/2.

use crate::request::response::LocalReply;
use http::header::{HOST, HeaderValue, TRANSFER_ENCODING};
use http::uri::{Authority, PathAndQuery};
use http::{Method, Request, StatusCode, Version};

/// The host and path of a request.
pub struct RequestTarget {
    /// The host as sent by the client, including any port.
    pub raw_host: HeaderValue,
    /// In lower case, without a port.
    pub host: String,
    pub path: PathAndQuery,
}

pub fn bad_request(message: &str) -> LocalReply {
    LocalReply::new(StatusCode::BAD_REQUEST, message)
}

/// A path with dot segments could match one route and be served as another. Clients resolve them before sending (RFC
/// 3986, section 5.2.4).
pub fn has_dot_segments(path: &str) -> bool {
    if !path.bytes().any(|byte| matches!(byte, b'.' | b'%')) {
        return false;
    }
    // Some servers decode before they resolve, take a backslash for a slash, or cut an element at a semicolon.
    let path = percent_encoding::percent_decode_str(path).decode_utf8_lossy();
    path.split(['/', '\\']).any(|element| matches!(element.split(';').next(), Some("." | "..")))
}

/// Rejects requests that hyper accepts, but that a pod could read differently or should never get.
pub fn validate<B>(request: &Request<B>) -> Result<(), LocalReply> {
    if matches!(*request.method(), Method::CONNECT | Method::TRACE) {
        return Err(LocalReply::new(StatusCode::METHOD_NOT_ALLOWED, "the proxy does not forward this method"));
    }
    if request.version() == Version::HTTP_2 {
        return Ok(());
    }

    let headers = request.headers();
    if [HOST, TRANSFER_ENCODING].iter().any(|name| headers.get_all(name).iter().nth(1).is_some()) {
        return Err(bad_request("the request has more than one Host or Transfer-Encoding header"));
    }
    if headers.get(TRANSFER_ENCODING).is_some_and(|coding| !coding.as_bytes().eq_ignore_ascii_case(b"chunked")) {
        return Err(LocalReply::new(StatusCode::NOT_IMPLEMENTED, "the only supported Transfer-Encoding is chunked"));
    }
    Ok(())
}

impl RequestTarget {
    pub fn path_of<B>(request: &Request<B>) -> Result<PathAndQuery, LocalReply> {
        let path = request.uri().path_and_query().ok_or_else(|| bad_request("the request has no path"))?;
        let text = path.path();
        if matches!(text.as_bytes(), b"*") || (text.contains('%') && text.contains("%00")) {
            return Err(bad_request("the path is * or contains a NUL byte"));
        }
        if has_dot_segments(text) {
            return Err(bad_request("the path has . or .. segments; request the resolved path"));
        }
        Ok(path.clone())
    }

    pub fn from_request<B>(request: &Request<B>) -> Result<RequestTarget, LocalReply> {
        let authority = match request.uri().authority() {
            Some(authority) => authority.clone(),
            // Health checks of load balancers are often such requests. Rules without a host serve them.
            None if request.version() == Version::HTTP_10 && !request.headers().contains_key(HOST) => {
                Authority::from_static("_")
            }
            None => {
                let host = request.headers().get(HOST).ok_or_else(|| bad_request("the request has no host"))?;
                Authority::try_from(host.as_bytes()).map_err(|_| bad_request("invalid Host header"))?
            }
        };

        let path = RequestTarget::path_of(request)?;
        let host = authority.host().trim_end_matches('.').to_ascii_lowercase();
        let raw_host = authority.as_str().rsplit('@').next().unwrap_or_default();
        let raw_host = match request.headers().get(HOST).filter(|header| *header == raw_host) {
            Some(header) => header.clone(),
            None => HeaderValue::from_str(raw_host).map_err(|_| bad_request("the request has no host"))?,
        };
        Ok(RequestTarget { raw_host, host, path })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_host_from_uri_or_header() {
        for (uri, host, expected) in [
            ("/a?b=c", "A.Example:8080", Ok("a.example /a?b=c")),
            ("/", "a.example.", Ok("a.example /")),
            ("http://b.example/x", "a.example", Ok("b.example /x")),
            ("/", "", Err("has no host")),
            ("/", "a b", Err("invalid Host header")),
            ("/a/../b", "a.example", Err(".. segments")),
            ("/a/%2E%2e/b", "a.example", Err(".. segments")),
            ("/a/.../b..", "a.example", Ok("a.example /a/.../b..")),
        ] {
            let mut request = Request::get(uri);
            if !host.is_empty() {
                request = request.header(HOST, host);
            }
            let found = RequestTarget::from_request(&request.body(()).unwrap());
            let found =
                found.map(|target| format!("{} {}", target.host, target.path)).map_err(|rejection| rejection.message);

            match expected {
                Ok(expected) => assert_eq!(found.unwrap(), expected, "{uri} {host}"),
                Err(part) => {
                    assert!(found.as_ref().is_err_and(|message| message.contains(part)), "{uri} {host}: {found:?}")
                }
            }
        }
    }

    #[test]
    fn detects_encoded_dot_segments() {
        for path in ["/a/../b", "/%2E%2e", "/..%2fb", "/a%5c..", "/..;x/b", "/./b"] {
            assert!(has_dot_segments(path), "{path}");
        }

        for path in ["/", "/a..b", "/.well-known/...", "/a%2fb;.."] {
            assert!(!has_dot_segments(path), "{path}");
        }
    }
}
