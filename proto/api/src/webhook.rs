//! Where a webhook is, and how its server's refusals are told: what webhooks of admission and of conversion share.
//!
//! Source: Kubernetes API reference, `WebhookClientConfig`; the words are those of client-go.

use crate::{base64, meta};
use serde_json::Value;
use std::fmt;

skiff_types::message_error! {
    /// A webhook's client configuration or response that is not valid.
    InvalidWebhook
}

/// What a `clientConfig` leads to.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Endpoint {
    pub place: Place,
    /// The name that the server's certificate must be good for, and that is sent as `Host`.
    pub server_name: String,
    /// From the first slash on; never empty.
    path: String,
    /// Host and port as they stand in the address.
    authority: String,
    /// PEM of the authorities that it is trusted by; empty for those that the machine trusts.
    pub authorities: Vec<u8>,
    pub credentials: Credentials,
}

/// By what a server knows who asks it; each is empty where it is not shown.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct Credentials {
    /// PEM, with those between it and its authority.
    pub certificate: Vec<u8>,
    /// PEM.
    pub key: Vec<u8>,
    /// Sent as `Authorization: Bearer`.
    pub token: String,
}

/// They are nothing for a log.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials(..)")
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Place {
    Address { host: String, port: u16 },
    Service { namespace: String, name: String, port: u16 },
}

/// What an address has where it names no port.
const HTTPS: u16 = 443;

/// Whether a `caBundle` (base64 of PEM) has a certificate in it. What that is worth shows when somebody is asked.
pub(crate) fn has_certificate(bundle: &str) -> bool {
    let pem = base64::decode(bundle).unwrap_or_default();
    let pem = String::from_utf8_lossy(&pem);
    let certificate = pem.split("-----BEGIN CERTIFICATE-----").nth(1).and_then(|rest| rest.split("-----END").next());
    // DER begins with a sequence.
    let der = certificate.and_then(|text| base64::decode(&text.split_whitespace().collect::<String>()));
    der.is_some_and(|der| der.first() == Some(&0x30))
}

impl Endpoint {
    /// Reads a `clientConfig`.
    ///
    /// # Errors
    /// It leads nowhere: why, in words.
    pub fn read(config: &Value) -> Result<Endpoint, InvalidWebhook> {
        let authorities = match meta::str_at(config, &["caBundle"]) {
            "" => Vec::new(),
            text => base64::decode(text).ok_or("caBundle is not base64")?,
        };
        let service = config.get("service").filter(|service| service.is_object());
        let mut found = match (service, meta::str_at(config, &["url"])) {
            (Some(service), _) => Endpoint::of_service(service),
            (None, "") => return Err("webhook configuration must have either service or URL".into()),
            (None, url) => Endpoint::of_url(url)?,
        };
        found.authorities = authorities;
        Ok(found)
    }

    fn of_service(service: &Value) -> Endpoint {
        let (namespace, name) = (meta::str_at(service, &["namespace"]), meta::str_at(service, &["name"]));
        let port = meta::i64_at(service, &["port"]).and_then(|port| u16::try_from(port).ok()).unwrap_or(HTTPS);
        let server_name = format!("{name}.{namespace}.svc");
        Endpoint {
            authority: format!("{server_name}:{port}"),
            place: Place::Service { namespace: namespace.into(), name: name.into(), port },
            path: format!("/{}", meta::str_at(service, &["path"]).trim_start_matches('/')),
            server_name,
            authorities: Vec::new(),
            credentials: Credentials::default(),
        }
    }

    fn of_url(url: &str) -> Result<Endpoint, String> {
        let rest = url.strip_prefix("https://").ok_or_else(|| format!("{url:?} does not begin with https://"))?;
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (host, port) = match authority.rsplit_once(':') {
            // What follows a colon inside of brackets is a part of the address.
            Some((host, port)) if !port.ends_with(']') => {
                (host, port.parse().map_err(|_| format!("{port:?} is no port of {url:?}"))?)
            }
            _ => (authority, HTTPS),
        };
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        Ok(Endpoint {
            server_name: host.clone(),
            place: Place::Address { host, port },
            path: format!("/{path}"),
            authority: authority.into(),
            authorities: Vec::new(),
            credentials: Credentials::default(),
        })
    }

    /// What is asked for of the server, which is told how long it is waited for.
    pub fn target(&self, seconds: u64) -> String {
        format!("{}?timeout={seconds}s", self.path)
    }

    /// What is asked for of a server that is only read from.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Host and port, as a request names them.
    pub fn authority(&self) -> &str {
        &self.authority
    }

    /// A failure on the way, with the address that was asked.
    pub fn unreached(&self, seconds: u64, why: impl fmt::Display) -> String {
        format!("Post \"https://{}{}\": {why}", self.authority, self.target(seconds))
    }
}

/// What it means that a server answered with another code than 200 to 206; `body` is what it wrote.
pub fn refusal(code: u16, body: &str) -> String {
    let words = match code {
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
    words.into()
}

/// Whether an answer is a review of the kind and the version that were asked by.
///
/// # Errors
/// It is another, or none.
pub fn check_review(review: &Value, api_version: &str, kind: &str) -> Result<(), InvalidWebhook> {
    let (found_version, found_kind) = (meta::api_version(review), meta::kind(review));
    if (found_version, found_kind) == (api_version, kind) {
        return Ok(());
    }
    // As Go writes a kind without a group.
    let slash = if found_version.contains('/') { "" } else { "/" };
    Err(format!(
        "expected webhook response of {api_version}, Kind={kind}, got {slash}{found_version}, Kind={found_kind}"
    )
    .into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_bundle_has_a_certificate_or_none() {
        let check = |pem: &str, expect: bool| {
            assert_eq!(has_certificate(&base64::encode(pem.as_bytes())), expect, "{pem:?}");
        };
        check("-----BEGIN CERTIFICATE-----\nMIIB\nAAAA\n-----END CERTIFICATE-----\n", true);
        check("# ours\n-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n", true);
        check("-----BEGIN CERTIFICATE-----\n-----END CERTIFICATE-----\n", false);
        check("\n", false);
        assert!(!has_certificate("?"));
    }

    #[test]
    fn where_a_webhook_is() {
        let check = |config: Value, expect: Result<(&str, &str, u16), &str>| {
            let found = Endpoint::read(&config);
            let told = found.as_ref().map_err(|error| error.0.as_str()).map(|endpoint| {
                let port = match &endpoint.place {
                    Place::Address { port, .. } | Place::Service { port, .. } => *port,
                };
                (endpoint.unreached(2, "x"), endpoint.server_name.as_str(), port)
            });
            let expect = expect.map(|(url, name, port)| (format!("Post \"{url}\": x"), name, port));
            assert_eq!(told, expect, "{config}");
        };
        let service = |more: Value| {
            let mut service = json!({"name": "hook", "namespace": "shop"});
            more.as_object().into_iter().flatten().for_each(|(key, value)| service[key] = value.clone());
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
        check(json!({"url": "https://a:b/"}), Err("\"b\" is no port of \"https://a:b/\""));
        check(json!({"url": "http://a"}), Err("\"http://a\" does not begin with https://"));
        check(json!({}), Err("webhook configuration must have either service or URL"));
        check(json!({"url": "https://a", "caBundle": "?"}), Err("caBundle is not base64"));
    }

    #[test]
    fn an_answer_says_what_it_is() {
        let check = |review: Value, expect: Result<(), &str>| {
            let found = check_review(&review, "x.io/v1", "Review");
            assert_eq!(found.as_ref().copied().map_err(|error| error.0.as_str()), expect, "{review}");
        };
        check(json!({"apiVersion": "x.io/v1", "kind": "Review"}), Ok(()));
        check(json!({}), Err("expected webhook response of x.io/v1, Kind=Review, got /, Kind="));
        let older = json!({"apiVersion": "x.io/v1beta1", "kind": "Review"});
        check(older, Err("expected webhook response of x.io/v1, Kind=Review, got x.io/v1beta1, Kind=Review"));
    }

    #[test]
    fn a_server_that_refuses() {
        let check = |code: u16, body: &str, expect: &str| assert_eq!(refusal(code, body), expect);
        check(404, "page not found", "the server could not find the requested resource");
        check(403, "not you", "not you");
        check(500, "oh", "an error on the server (\"oh\") has prevented the request from succeeding");
        check(302, "", "the server responded with the status code 302 but did not return more information");
    }
}
