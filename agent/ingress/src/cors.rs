//! What browsers are told of who may read an answer. Where a route says it, the route's word is the only one: what a pod says of the same is dropped.
//!
//! Source: Gateway API reference, `HTTPCORSFilter`; the Fetch standard, "CORS protocol". A `*` means nothing to a browser that sends credentials, so with these it is spelled out.

use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS,
    ACCESS_CONTROL_REQUEST_METHOD, HeaderMap, HeaderName, HeaderValue, ORIGIN, VARY,
};
use http::{Method, Request};
use skiff_routing::{Cors, covers};

/// What a request says of the page that makes it.
pub struct Question {
    origin: Option<HeaderValue>,
    /// The method of the request to come, where this one only asks whether that may be made.
    method: Option<HeaderValue>,
    headers: Option<HeaderValue>,
}

impl Question {
    pub fn of<B>(request: &Request<B>) -> Question {
        let said = |name| request.headers().get(name).cloned();
        let origin = said(ORIGIN);
        let may_ask = origin.is_some() && request.method() == Method::OPTIONS;
        let method = said(ACCESS_CONTROL_REQUEST_METHOD).filter(|_| may_ask);
        Question { origin, method, headers: said(ACCESS_CONTROL_REQUEST_HEADERS) }
    }

    /// No pod sees such a request.
    pub fn is_preflight(&self) -> bool {
        self.method.is_some()
    }

    pub fn answer(self, cors: &Cors, headers: &mut HeaderMap) {
        let of_pod: Vec<_> =
            headers.keys().filter(|name| name.as_str().starts_with("access-control-")).cloned().collect();
        for name in of_pod {
            headers.remove(name);
        }
        // Also where nothing is allowed: a cache must not give this answer to who is.
        headers.append(VARY, HeaderValue::from_static("origin"));
        let is_allowed = |origin: &HeaderValue| {
            origin.to_str().is_ok_and(|origin| cors.allow_origins.iter().any(|allowed| allows(allowed, origin)))
        };
        let Some(origin) = self.origin.filter(is_allowed) else { return };
        let spelled_out = cors.allow_credentials.then(|| list(headers.keys().map(HeaderName::as_str)));
        let mut say = |name: HeaderName, value: Option<HeaderValue>| value.map(|value| headers.insert(name, value));
        say(ACCESS_CONTROL_ALLOW_ORIGIN, Some(origin));
        say(ACCESS_CONTROL_ALLOW_CREDENTIALS, cors.allow_credentials.then(|| HeaderValue::from_static("true")));
        let any = spelled_out.unwrap_or(Some(HeaderValue::from_static("*")));
        say(ACCESS_CONTROL_EXPOSE_HEADERS, listed(&cors.expose_headers, any));
        if self.method.is_some() {
            say(ACCESS_CONTROL_ALLOW_METHODS, listed(&cors.allow_methods, self.method));
            say(ACCESS_CONTROL_ALLOW_HEADERS, listed(&cors.allow_headers, self.headers));
            say(ACCESS_CONTROL_MAX_AGE, Some(cors.max_age.unwrap_or(Cors::MAX_AGE_SECONDS).into()));
        }
    }
}

fn list<'w>(words: impl Iterator<Item = &'w str>) -> Option<HeaderValue> {
    HeaderValue::try_from(words.collect::<Vec<_>>().join(", ")).ok().filter(|all| !all.is_empty())
}

/// `any` is said where a `*` is among them.
fn listed(words: &[String], any: Option<HeaderValue>) -> Option<HeaderValue> {
    if words.iter().any(|word| word == "*") { any } else { list(words.iter().map(String::as_str)) }
}

fn allows(allowed: &str, origin: &str) -> bool {
    let both = Cors::origin(allowed).zip(Cors::origin(origin));
    allowed == "*"
        || both.is_some_and(|((scheme, hosts, port), (is_scheme, host, is_port))| {
            (scheme, port) == (is_scheme, is_port) && covers(&hosts, &host)
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn an_origin_is_a_scheme_a_host_and_a_port() {
        let check = |allowed, origin, expect| assert_eq!(allows(allowed, origin), expect, "{allowed} {origin}");
        check("https://a.x", "https://a.x", true);
        check("https://A.x:443", "https://a.x", true);
        check("https://a.x", "http://a.x", false);
        check("https://a.x", "https://a.x:8443", false);
        check("https://a.x", "https://a.x.evil", false);
        check("https://*.x", "https://a.b.x", true);
        check("https://*.x", "https://x", false);
        check("https://*.x", "https://evilx", false);
        check("https://*.x", "https://evil/.x", false);
        check("http://*:81", "http://any:81", true);
        check("https://*", "null", false);
        check("*", "null", true);
    }

    #[test]
    fn a_browser_is_told_what_the_route_says() {
        let check = |mut cors: Value, method: &str, origin: &str, expect: &str| {
            cors["allowOrigins"] = json!(["http://a"]);
            let request = Request::builder().method(method).header(ORIGIN, origin);
            let request =
                request.header(ACCESS_CONTROL_REQUEST_METHOD, "PUT").header(ACCESS_CONTROL_REQUEST_HEADERS, "k");
            let mut headers = HeaderMap::from_iter([(ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("pod"))]);
            Question::of(&request.body(()).unwrap()).answer(&serde_json::from_value(cors).unwrap(), &mut headers);
            let said = headers.iter().map(|(name, value)| format!("{name}={}", value.to_str().unwrap()));
            let said = said.collect::<Vec<_>>().join(" ").replace("access-control-", "");
            assert_eq!(said.trim_start_matches("vary=origin"), expect, "{method} {origin}");
        };
        let named = json!({"allowMethods": ["GET", "PATCH"], "allowHeaders": ["h"], "maxAge": 60});
        let any = json!({"allowMethods": ["*"], "allowHeaders": ["*"]});
        check(named.clone(), "OPTIONS", "http://b", "");
        check(named.clone(), "GET", "http://b", "");
        check(named.clone(), "GET", "http://a", " allow-origin=http://a");
        check(
            named,
            "OPTIONS",
            "http://a",
            " allow-origin=http://a allow-methods=GET, PATCH allow-headers=h max-age=60",
        );
        check(any, "OPTIONS", "http://a", " allow-origin=http://a allow-methods=PUT allow-headers=k max-age=5");
        check(json!({"exposeHeaders": ["*"]}), "GET", "http://a", " allow-origin=http://a expose-headers=*");
        let trusting = json!({"exposeHeaders": ["*"], "allowCredentials": true});
        check(trusting, "GET", "http://a", " allow-origin=http://a allow-credentials=true expose-headers=vary");
    }
}
