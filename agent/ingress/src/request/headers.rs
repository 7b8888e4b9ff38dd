//! Proxy header handling: strips hop-by-hop headers and sets `X-Forwarded-*` headers that clients cannot forge.
//!
//! Source: RFC 9110, section 7.6.1 ("Connection"); RFC 9113, section 8.2.3 (cookies).

use crate::listener::activity::Activity;
use crate::request::forwarded::Forwarded;
use crate::routing::routes::ListenPort;
use crate::tls::trust::ClientCertificate;
use http::header::{CONNECTION, COOKIE, EXPECT, HOST, HeaderMap, HeaderName, HeaderValue, TE, UPGRADE};
use skiff_routing::Transport;
use skiff_types::cidr::Cidr;
use std::net::IpAddr;
use std::sync::Arc;

/// The beginning of the content type of gRPC.
pub const GRPC: &[u8] = b"application/grpc";

/// A node's settings for headers.
#[derive(Debug, Clone, Default)]
pub struct HeaderOptions {
    /// The proxies in front whose `X-Forwarded-*` headers are trusted.
    pub forwarded_from: Vec<Cidr>,
    /// `Strict-Transport-Security` for HTTPS responses that have none.
    pub hsts: Option<HeaderValue>,
}

impl HeaderOptions {
    pub(crate) fn hsts_for(&self, origin: &ClientInfo) -> Option<&HeaderValue> {
        self.hsts.as_ref().filter(|_| origin.scheme == "https")
    }
}

/// Information about a client connection.
#[derive(Debug)]
pub struct ClientInfo {
    pub client: IpAddr,
    /// The local address that the client connected to.
    pub local: IpAddr,
    pub entry: ListenPort,
    /// Whether the connection is from a proxy whose headers are trusted.
    pub is_proxied: bool,
    /// The scheme, the port and the host that the client used, which such a proxy may report.
    pub scheme: &'static str,
    pub port: u16,
    forwarded_host: Option<HeaderValue>,
    /// The TLS server name (SNI).
    pub server_name: Option<String>,
    pub client_cert: ClientCertificate,
    pub activity: Arc<Activity>,
    /// Forwarding headers, identical for every request on the connection.
    forwarded: [(HeaderName, HeaderValue); 6],
    /// The same as HTTP/1 header lines.
    pub forwarded_lines: Vec<u8>,
}

impl ClientInfo {
    pub fn new(client: IpAddr, local: IpAddr, entry: ListenPort) -> ClientInfo {
        let scheme = if entry.transport == Transport::Tls { "https" } else { "http" };
        ClientInfo::with_scheme(client, local, entry, scheme, entry.port)
    }

    /// The client of one request from a trusted proxy.
    pub fn behind_proxy(&self, reported: Forwarded) -> ClientInfo {
        let client = reported.client.unwrap_or(self.client);
        let scheme = reported.scheme.unwrap_or(self.scheme);
        ClientInfo {
            is_proxied: true,
            forwarded_host: reported.host,
            server_name: self.server_name.clone(),
            client_cert: self.client_cert.clone(),
            activity: self.activity.clone(),
            ..ClientInfo::with_scheme(client, self.local, self.entry, scheme, reported.port.unwrap_or(self.port))
        }
    }

    fn with_scheme(client: IpAddr, local: IpAddr, entry: ListenPort, scheme: &'static str, port: u16) -> ClientInfo {
        let address = HeaderValue::try_from(client.to_canonical().to_string());
        let address = address.unwrap_or(HeaderValue::from_static("unknown"));
        let forwarded = [
            ("x-forwarded-port", port.into()),
            ("x-forwarded-proto", HeaderValue::from_static(scheme)),
            ("x-forwarded-scheme", HeaderValue::from_static(scheme)),
            ("x-scheme", HeaderValue::from_static(scheme)),
            ("x-forwarded-for", address.clone()),
            ("x-real-ip", address),
        ];

        let lines = forwarded.iter().flat_map(|(name, value)| [name.as_bytes(), b": ", value.as_bytes(), b"\r\n"]);
        let forwarded_lines = lines.collect::<Vec<_>>().concat();
        let forwarded = forwarded.map(|(name, value)| (HeaderName::from_static(name), value));

        ClientInfo {
            client,
            local,
            entry,
            is_proxied: false,
            scheme,
            port,
            forwarded_host: None,
            server_name: None,
            client_cert: ClientCertificate::default(),
            activity: Activity::new(),
            forwarded,
            forwarded_lines,
        }
    }
}

/// Whether a name in lower case must not pass from a client to a pod. CGI programs read `Proxy` as the variable
/// `HTTP_PROXY`, and treat `_` and `.` as `-`.
pub fn is_reserved(name: &[u8]) -> bool {
    let [b'x', b'-' | b'_' | b'.', rest @ ..] = name else {
        return matches!(name, b"forwarded" | b"proxy" | b"content_length" | b"transfer_encoding");
    };

    let letters = || rest.iter().map(|&letter| if matches!(letter, b'_' | b'.') { b'-' } else { letter });
    let starts_with = |prefix: &str| letters().take(prefix.len()).eq(prefix.bytes());
    starts_with("forwarded-") || starts_with("original-forwarded-") || letters().eq(*b"real-ip") || rest == b"scheme"
}

/// Some servers merge a request's trailers into its headers.
pub fn clean_trailers(trailers: &mut HeaderMap) {
    strip(trailers, |name| is_reserved(name.as_str().as_bytes()));
}

/// `name` is in lower case.
pub fn is_hop_by_hop(name: &[u8]) -> bool {
    matches!(
        name,
        b"connection"
            | b"te"
            | b"transfer-encoding"
            | b"upgrade"
            | b"keep-alive"
            | b"proxy-connection"
            | b"http2-settings"
    )
}

/// Removes hop-by-hop headers, those listed in `Connection`, and those matching `should_strip`.
fn strip(headers: &mut HeaderMap, should_strip: impl Fn(&HeaderName) -> bool) {
    if !headers.keys().any(|name| is_hop_by_hop(name.as_str().as_bytes()) || should_strip(name)) {
        return;
    }

    let values = headers.get_all(CONNECTION).iter().filter_map(|value| value.to_str().ok());
    let connection_options =
        values.flat_map(|value| value.split(',')).map(str::trim).filter(|name| headers.contains_key(*name));
    let hop_by_hop =
        headers.keys().filter(|name| is_hop_by_hop(name.as_str().as_bytes()) || should_strip(name)).cloned();
    let names: Vec<HeaderName> = hop_by_hop.chain(connection_options.filter_map(|name| name.parse().ok())).collect();
    for name in names {
        headers.remove(name);
    }
}

/// Whether HTTP/2 is among these protocols.
fn has_http2(protocols: &HeaderValue) -> bool {
    let mut names = protocols.as_bytes().split(|byte| matches!(byte, b',' | b'/'));
    names.any(|name| name.trim_ascii().eq_ignore_ascii_case(b"h2c"))
}

/// The requested upgrade protocol, if any. h2c is ignored (RFC 9110, section 7.8), because later requests would bypass
/// routing.
pub fn upgrade(headers: &HeaderMap) -> Option<HeaderValue> {
    let protocols = headers.get(UPGRADE)?;
    let values = headers.get_all(CONNECTION).iter().filter_map(|value| value.to_str().ok());
    let is_requested =
        values.flat_map(|value| value.split(',')).any(|option| option.trim().eq_ignore_ascii_case("upgrade"));
    (is_requested && !has_http2(protocols)).then(|| protocols.clone())
}

/// Rewrites request headers for the pod. `host` is the requested host, including its port.
pub fn to_pod(headers: &mut HeaderMap, origin: &ClientInfo, host: &HeaderValue) {
    let accepts_trailers = headers.get(TE).is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"trailers"));
    // The proxy responds to `Expect` itself when the pod first reads the body.
    strip(headers, |name| name == EXPECT || is_reserved(name.as_str().as_bytes()));
    if accepts_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }

    let cookies = || headers.get_all(COOKIE).into_iter().map(HeaderValue::as_bytes);
    if cookies().nth(1).is_some()
        && let Ok(joined) = HeaderValue::from_bytes(&cookies().collect::<Vec<_>>().join(&b"; "[..]))
    {
        headers.insert(COOKIE, joined);
    }

    headers.insert(HOST, host.clone());
    headers.insert(
        const { HeaderName::from_static("x-forwarded-host") },
        origin.forwarded_host.as_ref().unwrap_or(host).clone(),
    );
    for (name, value) in &origin.forwarded {
        headers.insert(name, value.clone());
    }
}

/// Removes a header, also where it is spelled with `_` for `-`.
pub fn remove_spellings(headers: &mut HeaderMap, name: &str) {
    let fold = |letter: u8| if matches!(letter, b'_' | b'.') { b'-' } else { letter.to_ascii_lowercase() };
    let spellings = headers.keys().filter(|spelling| spelling.as_str().bytes().map(fold).eq(name.bytes().map(fold)));
    for spelling in spellings.cloned().collect::<Vec<_>>() {
        headers.remove(spelling);
    }
}

/// Rewrites response headers for the client.
pub fn to_client(headers: &mut HeaderMap) {
    strip(headers, |_| false);
}

/// Sets the headers for a protocol upgrade.
pub fn set_upgrade(headers: &mut HeaderMap, protocol: HeaderValue) {
    headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(UPGRADE, protocol);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(lines: &[&str]) -> HeaderMap {
        let pairs = lines.iter().map(|line| line.split_once(": ").unwrap());
        pairs
            .map(|(name, value)| (name.parse::<HeaderName>().unwrap(), value.parse::<HeaderValue>().unwrap()))
            .collect()
    }

    fn lines(headers: &HeaderMap) -> Vec<String> {
        let mut lines: Vec<_> =
            headers.iter().map(|(name, value)| format!("{name}: {}", value.to_str().unwrap())).collect();
        lines.sort();
        lines
    }

    const FORWARDED: [&str; 8] = [
        "x-scheme: https",
        "x-forwarded-scheme: https",
        "host: a.example:81",
        "x-forwarded-for: 192.0.2.7",
        "x-forwarded-host: a.example:81",
        "x-forwarded-port: 443",
        "x-forwarded-proto: https",
        "x-real-ip: 192.0.2.7",
    ];

    #[test]
    fn replaces_forged_forwarding_headers() {
        let check = |sent: &[&str], preserved: &[&str]| {
            let mut forwarded = headers(sent);
            let origin = ClientInfo::new(
                "192.0.2.7".parse().unwrap(),
                "192.0.2.1".parse().unwrap(),
                ListenPort { port: 443, transport: Transport::Tls, has_ingresses: true },
            );
            to_pod(&mut forwarded, &origin, &HeaderValue::from_static("a.example:81"));
            let mut expected: Vec<_> = FORWARDED.iter().chain(preserved).map(|line| line.to_string()).collect();
            expected.sort();

            assert_eq!(lines(&forwarded), expected, "{sent:?}");
        };

        check(&[], &[]);
        check(&["host: forged", "accept: */*"], &["accept: */*"]);
        check(
            &["x-forwarded-for: 10.0.0.1", "X-Real-IP: 10.0.0.1", "forwarded: for=10.0.0.1", "x-forwarded-user: root"],
            &[],
        );
        check(&["x_forwarded_for: 10.0.0.1", "x-forwarded_proto: http"], &[]);
        check(
            &["connection: close, X-Secret, host", "x-secret: 1", "keep-alive: 5", "transfer-encoding: chunked"],
            &[],
        );
        check(&["connection: upgrade", "upgrade: websocket", "expect: 100-continue"], &[]);
        check(&["connection: upgrade", "upgrade: h2c", "http2-settings: AAMAAABkAAQAAP__"], &[]);
        check(&["te: trailers"], &["te: trailers"]);
        check(&["proxy: x", "x-scheme: x", "x_scheme: x", "x.real.ip: x", "x-original-forwarded-for: x"], &[]);
        check(&["te: gzip"], &[]);
        check(&["cookie: a=1", "cookie: b=2"], &["cookie: a=1; b=2"]);
    }

    #[test]
    fn an_upgrade_needs_both_headers() {
        let check = |sent: &[&str], expected: Option<&str>| {
            let found = upgrade(&headers(sent));
            assert_eq!(found.as_ref().map(|value| value.to_str().unwrap()), expected, "{sent:?}");
        };

        check(&["connection: keep-alive, Upgrade", "upgrade: websocket"], Some("websocket"));
        check(&["connection: upgrade, HTTP2-Settings", "upgrade: h2c"], None);
        check(&["connection: upgrade", "upgrade: websocket, H2C"], None);
        check(&["upgrade: websocket"], None);
        check(&["connection: upgrade"], None);
    }
}
