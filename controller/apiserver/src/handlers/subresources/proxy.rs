//! The `proxy` subresource of pods, Services and nodes, which forwards requests of any method.
//!
//! Names have the form `[scheme:]name[:port]`. Source: Kubernetes documentation, "Manually constructing apiserver proxy
//! URLs", and upstream's responses.

use crate::components::admission::deployers;
use crate::components::call::Call;
use crate::handlers::state::State;
use crate::outbound::dialer::{self, Backend, Connection, DialTarget};
use crate::outbound::relay::{self, LinkRewriter};
use crate::protocol::connection_limiter::PeerSource;
use crate::protocol::http::request::percent_decode;
use crate::storage::read::Consistency;
use axum::body::Body;
use axum::response::Response;
use http::header::{HOST, HeaderName, HeaderValue, LOCATION};
use http::uri::PathAndQuery;
use http::{Method, Request, StatusCode, Uri};
use rustls::pki_types::ServerName;
use skiff_api::status::Status;
use skiff_json::Value;
use skiff_types::meta;
use std::net::{IpAddr, Ipv4Addr};

/// The port at which clients expect a kubelet.
const KUBELET_PORT: &str = "10250";
const FORWARDED_URI: HeaderName = HeaderName::from_static("x-forwarded-uri");

/// A parsed `[scheme:]name[:port]`.
#[derive(Debug, PartialEq, Eq)]
struct ProxyName<'n> {
    is_secure: bool,
    name: &'n str,
    /// A number, a name, or nothing.
    port: &'n str,
}

impl<'n> ProxyName<'n> {
    fn parse(text: &'n str) -> Option<ProxyName<'n>> {
        let parts: Vec<&str> = text.split(':').collect();
        let (scheme, name, port) = match parts[..] {
            [name] => ("", name, ""),
            [name, port] => ("", name, port),
            [scheme, name, port] => (scheme, name, port),
            _ => return None,
        };
        let is_valid = matches!(scheme, "" | "http" | "https") && !name.is_empty();
        is_valid.then_some(ProxyName { is_secure: scheme == "https", name, port })
    }
}

/// The backend of a proxied request.
struct ProxyTarget {
    dial_target: DialTarget,
    is_secure: bool,
    /// The host name that the backend may use in its links.
    host: String,
}

/// Forwards the request and returns the backend's response.
pub async fn handle(state: &State, call: &Call, request: Request<Body>) -> Result<Response, Status> {
    let path = request.uri().path();
    let prefix_segments = if call.info.namespace.is_empty() { 5 } else { 7 };
    let (base, rest) = split(path, prefix_segments).ok_or_else(Status::no_such_resource)?;
    let target = proxy_target(state, call).await?;

    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    if rest.is_empty() && is_read && !relay::is_upgrade(&request) {
        return redirect(request.uri());
    }

    let links = LinkRewriter::new(base, host(&request), &target.host);
    let mut backend_request = forwarded_request(&request, rest)?;
    let (parts, body) = request.into_parts();
    *backend_request.extensions_mut() = parts.extensions;

    let connection = connect(state, &target).await?;
    let response = relay::exchange(connection, backend_request.map(|()| body)).await.map_err(relay::unreachable)?;
    Ok(finish(response, links))
}

fn finish(mut response: Response, links: LinkRewriter) -> Response {
    let is_upgraded = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    relay::filter_response_headers(response.headers_mut(), is_upgraded);
    if is_upgraded { response } else { relay::rewrite(response, links) }
}

/// Splits the path after `proxy`. The remainder stays encoded, because the backend may distinguish `%2F` from `/`.
/// Returns `None` if the split falls inside a segment.
fn split(path: &str, prefix_segments: usize) -> Option<(&str, &str)> {
    let mut offset = 0;
    let mut remaining = prefix_segments;
    while remaining > 0 {
        offset += path[offset..].len() - path[offset..].trim_start_matches('/').len();
        let end = path[offset..].find('/').map_or(path.len(), |end| offset + end);
        let segments = percent_decode(&path[offset..end]).split('/').filter(|part| !part.is_empty()).count();
        remaining = remaining.checked_sub(segments.max(1))?;
        offset = end;
    }
    Some(path.split_at(offset))
}

/// Redirects to a trailing slash, without which relative links would resolve outside the proxy path.
fn redirect(uri: &Uri) -> Result<Response, Status> {
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let location =
        HeaderValue::try_from(format!("{}/{query}", uri.path()).into_bytes()).map_err(Status::internal_error)?;
    let mut response = Response::default();
    *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
    response.headers_mut().insert(LOCATION, location);
    Ok(response)
}

/// The requested host. Over HTTP/2 it is in the URI.
fn host(request: &Request<Body>) -> &str {
    let header = request.headers().get(HOST).and_then(|host| host.to_str().ok());
    header.or_else(|| request.uri().authority().map(|authority| authority.as_str())).unwrap_or_default()
}

/// The forwarded request, without its body.
fn forwarded_request(request: &Request<Body>, rest: &str) -> Result<Request<()>, Status> {
    let uri = request.uri();
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let slash = if rest.is_empty() { "/" } else { "" };
    let path_and_query = PathAndQuery::try_from(format!("{slash}{rest}{query}"));
    let path_and_query =
        path_and_query.map_err(|error| Status::bad_request(format!("the path {rest:?} cannot be proxied: {error}")))?;
    let client_ip = request.extensions().get::<PeerSource>().map(|source| source.address);

    let mut forwarded = Request::new(());
    *forwarded.method_mut() = request.method().clone();
    *forwarded.uri_mut() = Uri::from(path_and_query);
    *forwarded.headers_mut() = relay::forwarded_headers(request.headers(), client_ip);

    for (name, value) in [(HOST, host(request)), (FORWARDED_URI, uri.path())] {
        let value =
            HeaderValue::from_bytes(value.as_bytes()).map_err(|error| Status::bad_request(error.to_string()))?;
        forwarded.headers_mut().insert(name, value);
    }

    Ok(forwarded)
}

async fn proxy_target(state: &State, call: &Call) -> Result<ProxyTarget, Status> {
    let kind = call.kind.singular.as_str();
    let id = call.name();
    let proxy_name =
        ProxyName::parse(id).ok_or_else(|| Status::bad_request(format!("invalid {kind} request {id:?}")))?;
    match call.info.resource.as_str() {
        "services" => service(state, call, &proxy_name, id).await,
        "nodes" => node(state, call, &proxy_name).await,
        _ => pod(state, call, &proxy_name).await,
    }
}

async fn pod(state: &State, call: &Call, proxy_name: &ProxyName<'_>) -> Result<ProxyTarget, Status> {
    let pod = state.must_read(&call.kind, call.namespace(), proxy_name.name, Consistency::Linearizable).await?.decode();
    let address: Option<IpAddr> = meta::str_at(&pod, &["status", "podIP"]).parse().ok();
    let address = address.filter(is_global).ok_or_else(|| Status::bad_request("address not allowed"))?;
    let port = pod_port(&pod, proxy_name)?;
    let dial_target = DialTarget::Pod { namespace: call.namespace().into(), name: proxy_name.name.into(), port };
    Ok(ProxyTarget {
        dial_target,
        is_secure: proxy_name.is_secure,
        host: std::net::SocketAddr::new(address, port).to_string(),
    })
}

/// Targets the agent's kubelet API, or another port of the node.
async fn node(state: &State, call: &Call, proxy_name: &ProxyName<'_>) -> Result<ProxyTarget, Status> {
    let node = state.must_read(&call.kind, "", proxy_name.name, Consistency::Linearizable).await?.decode();
    if matches!(proxy_name.port, "" | KUBELET_PORT) {
        let dial_target = DialTarget::Node { name: proxy_name.name.into() };
        // The agent's stream is already encrypted, whatever the scheme.
        return Ok(ProxyTarget { dial_target, is_secure: false, host: String::new() });
    }

    let addresses = meta::list_at(&node, &["status", "addresses"]).iter();
    let mut internal_ips = addresses.filter(|address| address["type"] == "InternalIP");
    let address =
        internal_ips.find_map(|address| address["address"].as_str()?.parse::<IpAddr>().ok().filter(is_global));
    let address = address.ok_or_else(|| Status::bad_request("address not allowed"))?;

    let port = proxy_name.port.parse::<u16>().ok().filter(|port| *port != 0);
    let port = port.ok_or_else(|| relay::unreachable(format!("{:?} is not a port of a node", proxy_name.port)))?;

    let dial_target = DialTarget::Address { host: address.to_string(), port };
    Ok(ProxyTarget {
        dial_target,
        is_secure: proxy_name.is_secure,
        host: std::net::SocketAddr::new(address, port).to_string(),
    })
}

/// Whether the address is global unicast, as Go's `IsGlobalUnicast`. This stops a forged status from targeting the
/// server's loopback.
fn is_global(address: &IpAddr) -> bool {
    let is_local = match address {
        IpAddr::V4(v4) => v4.is_link_local() || v4.is_broadcast(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    };
    !(is_local || address.is_loopback() || address.is_unspecified() || address.is_multicast())
}

/// The port that is named or numbered, the first that a container has, or the scheme's.
fn pod_port(pod: &Value, proxy_name: &ProxyName<'_>) -> Result<u16, Status> {
    let ports = || {
        let containers = meta::list_at(pod, &["spec", "containers"]).iter();
        containers.flat_map(|container| meta::list_at(container, &["ports"]))
    };
    let number = |port: &Value| port["containerPort"].as_u64().and_then(|port| u16::try_from(port).ok());

    if proxy_name.port.is_empty() {
        let default_port = if proxy_name.is_secure { 443 } else { 80 };
        return Ok(ports().find_map(number).unwrap_or(default_port));
    }

    let resolved = proxy_name.port.parse::<u16>().ok().filter(|port| *port != 0);
    let resolved = resolved.or_else(|| ports().find(|port| port["name"] == proxy_name.port).and_then(number));
    resolved.ok_or_else(|| {
        relay::unreachable(format!("pod {:?} has no container with a port {:?}", proxy_name.name, proxy_name.port))
    })
}

async fn service(state: &State, call: &Call, proxy_name: &ProxyName<'_>, id: &str) -> Result<ProxyTarget, Status> {
    let namespace = call.namespace();
    let service = state.must_read(&call.kind, namespace, proxy_name.name, Consistency::Linearizable).await?.decode();
    let port_name = service_port(&service, proxy_name)?;

    let slices = state.dialer.slices(namespace, proxy_name.name).await?;
    if slices.is_empty() {
        return Err(Status::not_found("", "services", proxy_name.name));
    }

    let mut pods = dialer::ready(&slices, port_name);
    // Skip endpoints without a pod, as upstream. They could point at hosts that only this server can reach.
    pods.retain(|backend| matches!(backend, Backend::Pod { .. }));
    let Some(last_index) = pods.len().checked_sub(1).and_then(|last_index| u32::try_from(last_index).ok()) else {
        return Err(Status::service_unavailable(format!("no endpoints available for service {id:?}")));
    };

    let backend = pods.swap_remove(state.config.outside.between(0, last_index) as usize);
    if let Backend::Pod { namespace, name, .. } = &backend {
        deployers::check_entry(&state.context, call, namespace, name).await?;
    }

    Ok(ProxyTarget { dial_target: DialTarget::from(backend), is_secure: proxy_name.is_secure, host: String::new() })
}

/// The name of the Service port selected by number or by name. With neither, selects the unnamed port.
fn service_port<'a>(service: &'a Value, proxy_name: &'a ProxyName<'_>) -> Result<&'a str, Status> {
    let Ok(number) = proxy_name.port.parse::<u64>() else { return Ok(proxy_name.port) };
    let service_port = meta::list_at(service, &["spec", "ports"]).iter().find(|port| port["port"] == number);
    service_port.map(|port| meta::str_at(port, &["name"])).ok_or_else(|| {
        Status::service_unavailable(format!("no service port {number} found for service {:?}", proxy_name.name))
    })
}

async fn connect(state: &State, proxy_target: &ProxyTarget) -> Result<Connection, Status> {
    let connection =
        state.dialer.dial(&proxy_target.dial_target).await.map_err(|status| relay::unreachable(status.message))?;
    if !proxy_target.is_secure {
        return Ok(connection);
    }
    // The pod's certificate is not verified, because its name is unknown. `https` only selects the protocol.
    let config = skiff_identity::insecure_client(None).map_err(Status::internal_error)?;
    let placeholder_name = ServerName::IpAddress(IpAddr::V4(Ipv4Addr::UNSPECIFIED).into());
    relay::secure(connection, config, placeholder_name).await.map_err(relay::unreachable)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn parses_scheme_and_port_from_name() {
        let check = |text: &str, expected: Option<(bool, &str, &str)>| {
            let found =
                ProxyName::parse(text).map(|proxy_name| (proxy_name.is_secure, proxy_name.name, proxy_name.port));
            assert_eq!(found, expected, "{text}");
        };

        check("web", Some((false, "web", "")));
        check("web:http", Some((false, "web", "http")));
        check("https:web:", Some((true, "web", "")));
        check("http:web:80", Some((false, "web", "80")));

        for invalid in ["", ":80", "ftp:web:21", "a:b:c:d", "https::443"] {
            check(invalid, None);
        }
    }

    #[test]
    fn proxy_path_keeps_its_encoding() {
        let check = |path: &str, expected: Option<&str>| {
            assert_eq!(split(path, 7).map(|(_, rest)| rest), expected, "{path}");
        };
        let base = "/api/v1/namespaces/a/pods/p/proxy";

        for rest in ["", "/", "/x", "/x%2Fy//z/", "//", "/..%2f"] {
            check(&format!("{base}{rest}"), Some(rest));
        }

        check("//api/v1/namespaces%2Fa/pods/p/proxy/x", Some("/x"));
        check("/api/v1/namespaces/a/pods/p/proxy%2Fx", None);
    }

    #[test]
    fn selects_pod_port() {
        let pod = json!({"spec": {"containers": [{}, {"ports": [{"name": "web", "containerPort": 8080}, {"containerPort": 9}]}]}});
        let check = |pod: &Value, id: &str, expected: Option<u16>| {
            let proxy_name = ProxyName::parse(id).expect("a name");
            assert_eq!(pod_port(pod, &proxy_name).ok(), expected, "{id}");
        };

        check(&pod, "p", Some(8080));
        check(&pod, "p:81", Some(81));
        check(&pod, "p:web", Some(8080));
        check(&pod, "p:other", None);
        check(&pod, "p:70000", None);
        check(&json!({}), "p", Some(80));
        check(&json!({}), "https:p:", Some(443));
    }

    #[test]
    fn rejects_non_global_addresses() {
        for (address, expected) in [
            ("10.42.0.7", true),
            ("fd00::7", true),
            ("127.0.0.1", false),
            ("169.254.169.254", false),
            ("0.0.0.0", false),
            ("224.0.0.1", false),
            ("::1", false),
            ("fe80::1", false),
        ] {
            assert_eq!(is_global(&address.parse().expect("an address")), expected, "{address}");
        }
    }
}
