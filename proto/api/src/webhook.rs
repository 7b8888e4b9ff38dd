//! Webhook endpoints and error messages, shared by admission and conversion webhooks.
//!
//! Source: Kubernetes API reference, `WebhookClientConfig`. Messages match client-go.

use skiff_json::Value;
use skiff_types::{base64, meta};
use std::fmt;

skiff_types::message_error! {
    /// A webhook's client configuration or response that is not valid.
    InvalidWebhook
}

/// A parsed `clientConfig`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct WebhookEndpoint {
    pub address: WebhookAddress,
    /// The name to verify in the server's certificate, also sent as `Host`.
    pub server_name: String,
    /// The URL path. Never empty.
    path: String,
    /// The host and port as written in the URL.
    authority: String,
    /// The PEM CA bundle. Empty means the system roots.
    pub ca_bundle: Vec<u8>,
    pub credentials: Credentials,
}

/// Client credentials. Each field is empty if unused.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct Credentials {
    /// The PEM certificate chain.
    pub certificate: Vec<u8>,
    /// PEM.
    pub key: Vec<u8>,
    /// Sent as `Authorization: Bearer`.
    pub token: String,
}

/// Hides the credentials from logs.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials(..)")
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum WebhookAddress {
    Address { host: String, port: u16 },
    Service { namespace: String, name: String, port: u16 },
}

/// The default port.
const HTTPS_PORT: u16 = 443;

/// Whether a `caBundle` (base64 of PEM) contains a certificate. It is not validated until it is used.
pub(crate) fn has_certificate(bundle: &str) -> bool {
    let pem = base64::decode(bundle).unwrap_or_default();
    let pem = String::from_utf8_lossy(&pem);
    let certificate = pem.split("-----BEGIN CERTIFICATE-----").nth(1).and_then(|rest| rest.split("-----END").next());
    // DER starts with a SEQUENCE tag.
    let der = certificate.and_then(|text| base64::decode(&text.split_whitespace().collect::<String>()));
    der.is_some_and(|der| der.first() == Some(&0x30))
}

impl WebhookEndpoint {
    /// Parses a `clientConfig`.
    ///
    /// # Errors
    /// The configuration is invalid.
    pub fn read(config: &Value) -> Result<WebhookEndpoint, InvalidWebhook> {
        let ca_bundle = match meta::str_at(config, &["caBundle"]) {
            "" => Vec::new(),
            text => base64::decode(text).ok_or("caBundle is not base64")?,
        };

        let service = config.get("service").filter(|service| service.is_object());
        let mut endpoint = match (service, meta::str_at(config, &["url"])) {
            (Some(service), _) => WebhookEndpoint::of_service(service),
            (None, "") => return Err("it has neither a service nor a url".into()),
            (None, url) => WebhookEndpoint::of_url(url)?,
        };
        endpoint.ca_bundle = ca_bundle;
        Ok(endpoint)
    }

    fn of_service(service: &Value) -> WebhookEndpoint {
        let namespace = meta::str_at(service, &["namespace"]);
        let name = meta::str_at(service, &["name"]);
        let port = meta::i64_at(service, &["port"]).and_then(|port| u16::try_from(port).ok()).unwrap_or(HTTPS_PORT);
        let server_name = format!("{name}.{namespace}.svc");
        WebhookEndpoint {
            authority: format!("{server_name}:{port}"),
            address: WebhookAddress::Service { namespace: namespace.into(), name: name.into(), port },
            path: format!("/{}", meta::str_at(service, &["path"]).trim_start_matches('/')),
            server_name,
            ca_bundle: Vec::new(),
            credentials: Credentials::default(),
        }
    }

    fn of_url(url: &str) -> Result<WebhookEndpoint, String> {
        let rest = url.strip_prefix("https://").ok_or_else(|| format!("{url:?} does not start with https://"))?;
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (host, port) = match authority.rsplit_once(':') {
            // A colon inside brackets is part of an IPv6 address.
            Some((host, port)) if !port.ends_with(']') => {
                (host, port.parse().map_err(|_| format!("invalid port {port:?} in {url:?}"))?)
            }
            _ => (authority, HTTPS_PORT),
        };

        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        Ok(WebhookEndpoint {
            server_name: host.clone(),
            address: WebhookAddress::Address { host, port },
            path: format!("/{path}"),
            authority: authority.into(),
            ca_bundle: Vec::new(),
            credentials: Credentials::default(),
        })
    }

    /// The request path with its timeout parameter.
    pub fn target(&self, seconds: u64) -> String {
        format!("{}?timeout={seconds}s", self.path)
    }

    /// The request path, for GET requests.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// The host and port for the request.
    pub fn authority(&self) -> &str {
        &self.authority
    }

    /// Formats a transport error with the request URL.
    pub fn transport_error(&self, seconds: u64, cause: impl fmt::Display) -> String {
        format!("Post \"https://{}{}\": {cause}", self.authority, self.target(seconds))
    }
}

/// The error message for a status code outside 200 to 206. `body` is the response body.
pub fn status_error(code: u16, body: &str) -> String {
    let message = match code {
        400 => "the server rejected our request for an unknown reason",
        401 => "the server has asked for the client to provide credentials",
        404 => "the server could not find the requested resource",
        405 => "the server does not allow this method on the requested resource",
        409 => "the server reported a conflict",
        422 => "the server rejected our request due to an error in our request",
        429 => "the server has received too many requests and has asked us to try again later",
        503 => "the server is currently unable to handle the request",
        504 => {
            "the server was unable to return a response in the time allotted, but may still be processing the request"
        }
        403 | 406 | 415 if !body.is_empty() => body,
        500.. => return format!("an error on the server ({body:?}) has prevented the request from succeeding"),
        _ => return format!("the server responded with the status code {code} but did not return more information"),
    };
    message.into()
}

/// Checks that a response is a review of the expected kind and version.
///
/// # Errors
/// It has a different kind or version, or none.
pub fn check_review(review: &Value, api_version: &str, kind: &str) -> Result<(), InvalidWebhook> {
    let actual_version = meta::api_version(review);
    let actual_kind = meta::kind(review);
    if (actual_version, actual_kind) == (api_version, kind) {
        return Ok(());
    }

    // Go formats a kind without a group with a leading slash.
    let slash = if actual_version.contains('/') { "" } else { "/" };
    Err(format!(
        "expected webhook response of {api_version}, Kind={kind}, got {slash}{actual_version}, Kind={actual_kind}"
    )
    .into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn detects_certificates_in_a_ca_bundle() {
        for (pem, expected) in [
            ("-----BEGIN CERTIFICATE-----\nMIIB\nAAAA\n-----END CERTIFICATE-----\n", true),
            ("# ours\n-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n", true),
            ("-----BEGIN CERTIFICATE-----\n-----END CERTIFICATE-----\n", false),
            ("\n", false),
        ] {
            assert_eq!(has_certificate(&base64::encode(pem.as_bytes())), expected, "{pem:?}");
        }

        assert!(!has_certificate("?"));
    }

    #[test]
    fn parses_client_config() {
        let check = |config: Value, expected: Result<(&str, &str, u16), &str>| {
            let found = WebhookEndpoint::read(&config);
            let summary = found.as_ref().map_err(|error| error.0.as_str()).map(|endpoint| {
                let port = match &endpoint.address {
                    WebhookAddress::Address { port, .. } | WebhookAddress::Service { port, .. } => *port,
                };
                (endpoint.transport_error(2, "x"), endpoint.server_name.as_str(), port)
            });
            let expected = expected.map(|(url, name, port)| (format!("Post \"{url}\": x"), name, port));
            assert_eq!(summary, expected, "{config}");
        };

        let service = |overrides: Value| {
            let mut service = json!({"name": "hook", "namespace": "shop"});
            overrides.as_object().into_iter().flatten().for_each(|(key, value)| service[key] = value.clone());
            json!({"service": service})
        };

        check(service(json!({})), Ok(("https://hook.shop.svc:443/?timeout=2s", "hook.shop.svc", 443)));
        check(
            service(json!({"port": 8443, "path": "/v/1"})),
            Ok(("https://hook.shop.svc:8443/v/1?timeout=2s", "hook.shop.svc", 8443)),
        );
        check(json!({"url": "https://a.example/x"}), Ok(("https://a.example/x?timeout=2s", "a.example", 443)));
        check(json!({"url": "https://127.0.0.1:9/"}), Ok(("https://127.0.0.1:9/?timeout=2s", "127.0.0.1", 9)));
        check(json!({"url": "https://[::1]:9"}), Ok(("https://[::1]:9/?timeout=2s", "::1", 9)));
        check(json!({"url": "https://[::1]/a"}), Ok(("https://[::1]/a?timeout=2s", "::1", 443)));
        check(json!({"url": "https://a:b/"}), Err("invalid port \"b\" in \"https://a:b/\""));
        check(json!({"url": "http://a"}), Err("\"http://a\" does not start with https://"));
        check(json!({}), Err("it has neither a service nor a url"));
        check(json!({"url": "https://a", "caBundle": "?"}), Err("caBundle is not base64"));
    }

    #[test]
    fn checks_review_kind_and_version() {
        let check = |review: Value, expected: Result<(), &str>| {
            let found = check_review(&review, "x.io/v1", "Review");
            assert_eq!(found.as_ref().copied().map_err(|error| error.0.as_str()), expected, "{review}");
        };

        check(json!({"apiVersion": "x.io/v1", "kind": "Review"}), Ok(()));
        check(json!({}), Err("expected webhook response of x.io/v1, Kind=Review, got /, Kind="));

        let older = json!({"apiVersion": "x.io/v1beta1", "kind": "Review"});
        check(older, Err("expected webhook response of x.io/v1, Kind=Review, got x.io/v1beta1, Kind=Review"));
    }

    #[test]
    fn formats_status_errors() {
        for (code, body, expected) in [
            (404, "page not found", "the server could not find the requested resource"),
            (403, "not you", "not you"),
            (500, "oh", "an error on the server (\"oh\") has prevented the request from succeeding"),
            (302, "", "the server responded with the status code 302 but did not return more information"),
        ] {
            assert_eq!(status_error(code, body), expected);
        }
    }
}
