//! Filters proxied headers. Hop-by-hop headers (RFC 9110, section 7.6.1) and the client's credentials are removed, so
//! that a pod cannot impersonate the sender.

use http::header::{
    AUTHORIZATION, CONNECTION, EXPECT, HeaderName, HeaderValue, PROXY_AUTHENTICATE, PROXY_AUTHORIZATION,
    SEC_WEBSOCKET_PROTOCOL, TE, TRAILER, TRANSFER_ENCODING, UPGRADE,
};
use http::{HeaderMap, Request};
use std::net::IpAddr;

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
/// The subprotocol in which browsers send a token.
const WEBSOCKET_TOKEN: &str = "base64url.bearer.authorization.k8s.io.";
/// Prefixes of headers that assert an identity to this server.
const IDENTITY: [&str; 2] = ["impersonate-", "x-remote-"];
/// The backend must not set CORS headers, which would let other sites read responses with the user's permissions.
const CORS_HEADERS: [&str; 4] = [
    "access-control-allow-credentials",
    "access-control-allow-headers",
    "access-control-allow-methods",
    "access-control-allow-origin",
];

fn tokens<'h>(headers: &'h HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'h str> + use<'h> {
    let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim).filter(|token| !token.is_empty())
}

/// The protocol that the sender requests an upgrade to.
fn upgrade(headers: &HeaderMap) -> Option<HeaderValue> {
    let is_requested = tokens(headers, &CONNECTION).any(|token| token.eq_ignore_ascii_case("upgrade"));
    headers.get(UPGRADE).filter(|_| is_requested).cloned()
}

/// Whether the request is a protocol upgrade.
pub fn is_upgrade<B>(request: &Request<B>) -> bool {
    upgrade(request.headers()).is_some()
}

fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let listed_in_connection: Vec<HeaderName> =
        tokens(headers, &CONNECTION).filter_map(|token| token.parse().ok()).collect();
    for name in listed_in_connection {
        headers.remove(name);
    }
    for name in [CONNECTION, PROXY_AUTHENTICATE, PROXY_AUTHORIZATION, TE, TRAILER, TRANSFER_ENCODING, UPGRADE] {
        headers.remove(name);
    }
    for name in ["keep-alive", "proxy-connection"] {
        headers.remove(name);
    }
}

/// The headers to forward with a request. `client_ip` is appended to `X-Forwarded-For`.
pub fn forwarded_headers(headers: &HeaderMap, client_ip: Option<IpAddr>) -> HeaderMap {
    let mut forwarded_headers = headers.clone();
    let upgrade = upgrade(headers);
    let accepts_trailers = tokens(headers, &TE).any(|token| token.eq_ignore_ascii_case("trailers"));

    remove_hop_by_hop(&mut forwarded_headers);
    forwarded_headers.remove(AUTHORIZATION);
    // This server has already sent `100 Continue`.
    forwarded_headers.remove(EXPECT);
    let identity_headers: Vec<HeaderName> = forwarded_headers
        .keys()
        .filter(|name| IDENTITY.iter().any(|prefix| name.as_str().starts_with(prefix)))
        .cloned()
        .collect();
    for name in identity_headers {
        forwarded_headers.remove(name);
    }
    remove_websocket_token(&mut forwarded_headers);

    if let Some(protocol) = upgrade {
        forwarded_headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        forwarded_headers.insert(UPGRADE, protocol);
    }
    if accepts_trailers {
        forwarded_headers.insert(TE, HeaderValue::from_static("trailers"));
    }

    if let Some(client_ip) = client_ip {
        let earlier_hops = tokens(headers, &FORWARDED_FOR).map(str::to_owned);
        let chain: Vec<String> = earlier_hops.chain([client_ip.to_string()]).collect();
        if let Ok(chain) = HeaderValue::from_str(&chain.join(", ")) {
            forwarded_headers.insert(FORWARDED_FOR, chain);
        }
    }
    forwarded_headers
}

fn remove_websocket_token(headers: &mut HeaderMap) {
    if !tokens(headers, &SEC_WEBSOCKET_PROTOCOL).any(|token| token.starts_with(WEBSOCKET_TOKEN)) {
        return;
    }
    let protocols: Vec<&str> =
        tokens(headers, &SEC_WEBSOCKET_PROTOCOL).filter(|token| !token.starts_with(WEBSOCKET_TOKEN)).collect();
    let value = HeaderValue::from_str(&protocols.join(", ")).ok().filter(|value| !value.is_empty());
    headers.remove(SEC_WEBSOCKET_PROTOCOL);
    if let Some(value) = value {
        headers.insert(SEC_WEBSOCKET_PROTOCOL, value);
    }
}

/// Filters the headers of a response. `is_upgraded` is true after a protocol switch.
pub fn filter_response_headers(headers: &mut HeaderMap, is_upgraded: bool) {
    let protocol = headers.get(UPGRADE).filter(|_| is_upgraded).cloned();
    remove_hop_by_hop(headers);
    for name in CORS_HEADERS {
        headers.remove(name);
    }
    if let Some(protocol) = protocol {
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(UPGRADE, protocol);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(lines: &[&str]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for line in lines {
            let (name, value) = line.split_once(": ").expect("a header is a name and a value");
            headers.append(name.parse::<HeaderName>().expect("a name"), value.parse().expect("a value"));
        }

        headers
    }

    fn lines(headers: &HeaderMap) -> Vec<String> {
        let mut lines: Vec<String> =
            headers.iter().map(|(name, value)| format!("{name}: {}", value.to_str().unwrap_or("?"))).collect();
        lines.sort();
        lines
    }

    #[test]
    fn filters_request_headers() {
        let check = |input: &[&str], expected: &[&str]| {
            let found = forwarded_headers(&headers(input), Some(IpAddr::from([192, 0, 2, 7])));
            let mut expected: Vec<String> = expected.iter().map(|line| line.to_string()).collect();
            expected.push("x-forwarded-for: 192.0.2.7".into());
            expected.sort();
            assert_eq!(lines(&found), expected, "{input:?}");
        };

        check(&["accept: */*", "cookie: a=b"], &["accept: */*", "cookie: a=b"]);
        check(&["connection: close, x-mine", "x-mine: 1", "keep-alive: 5", "transfer-encoding: chunked"], &[]);
        check(&["authorization: Bearer secret", "proxy-authorization: Basic x", "expect: 100-continue"], &[]);
        check(&["impersonate-user: ann", "impersonate-extra-a: b", "x-remote-user: root", "x-remote-group: g"], &[]);
        check(
            &["connection: keep-alive, Upgrade", "upgrade: websocket", "sec-websocket-version: 13"],
            &["connection: Upgrade", "sec-websocket-version: 13", "upgrade: websocket"],
        );
        check(&["upgrade: h2c"], &[]);
        check(&["te: gzip, trailers"], &["te: trailers"]);
        check(
            &["sec-websocket-protocol: base64url.bearer.authorization.k8s.io.c2VjcmV0, chat"],
            &["sec-websocket-protocol: chat"],
        );
        check(&["sec-websocket-protocol: base64url.bearer.authorization.k8s.io.c2VjcmV0"], &[]);

        let chained =
            forwarded_headers(&headers(&["x-forwarded-for: 198.51.100.1"]), Some(IpAddr::from([192, 0, 2, 7])));
        assert_eq!(lines(&chained), ["x-forwarded-for: 198.51.100.1, 192.0.2.7"]);
    }

    #[test]
    fn filters_response_headers() {
        let check = |input: &[&str], is_upgraded: bool, expected: &[&str]| {
            let mut found = headers(input);
            filter_response_headers(&mut found, is_upgraded);
            assert_eq!(lines(&found), expected, "{input:?}");
        };

        check(&["content-type: a/b", "connection: close", "transfer-encoding: chunked"], false, &["content-type: a/b"]);
        check(
            &["access-control-allow-origin: *", "access-control-allow-credentials: true", "vary: Origin"],
            false,
            &["vary: Origin"],
        );

        let switched = ["connection: upgrade", "upgrade: websocket", "sec-websocket-accept: x"];
        check(&switched, true, &["connection: Upgrade", "sec-websocket-accept: x", "upgrade: websocket"]);
        check(&switched, false, &["sec-websocket-accept: x"]);
    }
}
