//! The host and the path that a request is for, wherever its version of HTTP has them.

use http::header::{HOST, HeaderValue};
use http::uri::{Authority, PathAndQuery};
use http::{Request, StatusCode};

use crate::answer::Refusal;

/// What a client asks for.
pub struct Asked {
    /// As the client wrote it, with a port if it gave one.
    pub written: HeaderValue,
    /// In lower case, without a port.
    pub host: String,
    pub path: PathAndQuery,
}

pub fn bad(words: &str) -> Refusal {
    Refusal::new(StatusCode::BAD_REQUEST, words)
}

/// A path that leads upwards would be matched as one thing and served as another. Clients resolve it before they ask (RFC 3986, section 5.2.4).
fn leads_upwards(path: &str) -> bool {
    if !path.bytes().any(|byte| matches!(byte, b'.' | b'%')) {
        return false;
    }
    // Some servers decode before they resolve, take a backslash for a slash, or cut an element at a semicolon.
    let path = percent_encoding::percent_decode_str(path).decode_utf8_lossy();
    path.split(['/', '\\']).any(|element| matches!(element.split(';').next(), Some("." | "..")))
}

impl Asked {
    pub fn of<B>(request: &Request<B>) -> Result<Asked, Refusal> {
        let authority = match request.uri().authority() {
            Some(authority) => authority.clone(),
            None => {
                let host = request.headers().get(HOST).ok_or_else(|| bad("the request names no host"))?;
                Authority::try_from(host.as_bytes()).map_err(|_| bad("the Host header names no host"))?
            }
        };
        let path = request.uri().path_and_query().cloned().ok_or_else(|| bad("the request names no path"))?;
        if leads_upwards(path.path()) {
            return Err(bad("the path has . or .. in it; ask for the one that is meant"));
        }
        let host = authority.host().trim_end_matches('.').to_ascii_lowercase();
        let written = authority.as_str().rsplit('@').next().unwrap_or_default();
        let written = match request.headers().get(HOST).filter(|header| *header == written) {
            Some(header) => header.clone(),
            None => HeaderValue::from_str(written).map_err(|_| bad("the request names no host"))?,
        };
        Ok(Asked { written, host, path })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_asked_for_is_read_from_the_url_or_the_host() {
        let check = |uri: &str, host: &str, expect: Result<&str, &str>| {
            let mut request = Request::get(uri);
            if !host.is_empty() {
                request = request.header(HOST, host);
            }
            let found = Asked::of(&request.body(()).unwrap());
            let found = found.map(|asked| format!("{} {}", asked.host, asked.path)).map_err(|refusal| refusal.words);
            match expect {
                Ok(expect) => assert_eq!(found.unwrap(), expect, "{uri} {host}"),
                Err(part) => {
                    assert!(found.as_ref().is_err_and(|words| words.contains(part)), "{uri} {host}: {found:?}")
                }
            }
        };
        check("/a?b=c", "A.Example:8080", Ok("a.example /a?b=c"));
        check("/", "a.example.", Ok("a.example /"));
        check("http://b.example/x", "a.example", Ok("b.example /x"));
        check("/", "", Err("names no host"));
        check("/", "a b", Err("names no host"));
        check("/a/../b", "a.example", Err(".. in it"));
        check("/a/%2E%2e/b", "a.example", Err(".. in it"));
        check("/a/.../b..", "a.example", Ok("a.example /a/.../b.."));
    }

    #[test]
    fn no_spelling_leads_upwards() {
        for path in ["/a/../b", "/%2E%2e", "/..%2fb", "/a%5c..", "/..;x/b", "/./b"] {
            assert!(leads_upwards(path), "{path}");
        }
        for path in ["/", "/a..b", "/.well-known/...", "/a%2fb;.."] {
            assert!(!leads_upwards(path), "{path}");
        }
    }
}
