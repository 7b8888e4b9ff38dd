//! Delegated authentication and authorization for the kubelet API port: a client certificate or a TokenReview, then a
//! SubjectAccessReview for a subresource of this Node. Source: "Kubelet authentication/authorization" in the Kubernetes
//! reference.

use crate::link::Link;
use crate::requests::request;
use http::StatusCode;
use http::request::Parts;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use skiff_json::{Value, json};
use std::collections::HashMap;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;

const TOKEN_REVIEWS: &str = "/apis/authentication.k8s.io/v1/tokenreviews";
const ACCESS_REVIEWS: &str = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
/// How long a review is cached if it passed, and if it did not.
const PASSED_TTL: Duration = Duration::from_secs(120);
const FAILED_TTL: Duration = Duration::from_secs(5);
const CACHED_MAX: usize = 1024;
/// Bounds the load that callers with made-up tokens can put on the servers.
const REVIEWS_MAX: usize = 8;

type Rejection = (StatusCode, String);

pub struct Authorizer {
    link: Link,
    node: String,
    /// The expiry and status of reviews, by the hash of their spec.
    cache: Mutex<HashMap<[u8; 32], (Instant, Value)>>,
    reviews: Semaphore,
}

/// The subresources that grant a path; any one is enough.
fn subresources(path: &str) -> &'static [&'static str] {
    match path.split('/').nth(1).unwrap_or_default() {
        "metrics" => &["metrics"],
        "stats" => &["stats"],
        "logs" => &["log"],
        "pods" | "runningpods" => &["pods", "proxy"],
        "healthz" => &["healthz", "proxy"],
        "configz" => &["configz", "proxy"],
        _ => &["proxy"],
    }
}

/// The user of a verified client certificate. Those of nodes and servers are rejected, because only a server knows
/// whether they are revoked.
fn certificate_user(der: &[u8]) -> Option<Value> {
    let (name, mut groups) = skiff_identity::user_and_groups(der)?;
    let is_machine = groups.iter().any(|group| matches!(group.as_str(), "system:nodes" | "system:skiff-servers"));
    groups.push("system:authenticated".into());
    (!is_machine).then(|| json!({"username": name, "groups": groups}))
}

impl Authorizer {
    pub fn new(link: Link, node: String) -> Authorizer {
        Authorizer { link, node, cache: Mutex::default(), reviews: Semaphore::new(REVIEWS_MAX) }
    }

    /// Admits a request. `certificate` is the connection's client certificate (DER), which TLS has verified.
    pub async fn check(&self, request: &Parts, certificate: Option<&[u8]>) -> Result<(), Rejection> {
        let user = self.authenticate(request, certificate).await?;
        let verb = match request.method.as_str() {
            "GET" | "HEAD" => "get",
            "POST" => "create",
            "PUT" => "update",
            "PATCH" => "patch",
            "DELETE" => "delete",
            _ => return Err((StatusCode::METHOD_NOT_ALLOWED, "Method not allowed".into())),
        };

        let subresources = subresources(request.uri.path());
        for subresource in subresources {
            let attributes = json!({"verb": verb, "version": "v1", "resource": "nodes", "subresource": subresource, "name": self.node});
            let spec = json!({"user": user["username"], "uid": user["uid"], "groups": user["groups"],
                "extra": user["extra"], "resourceAttributes": attributes});
            if self.review(ACCESS_REVIEWS, spec, "allowed").await?.is_some() {
                return Ok(());
            }
        }

        let name = user["username"].as_str().unwrap_or_default();
        let subresources = subresources.join(" ");
        let message = format!("Forbidden (user={name}, verb={verb}, resource=nodes, subresource(s)=[{subresources}])");
        Err((StatusCode::FORBIDDEN, message))
    }

    async fn authenticate(&self, request: &Parts, certificate: Option<&[u8]>) -> Result<Value, Rejection> {
        // The connection may be older than the certificate's expiry or the CA's removal.
        let is_valid = |der: &&[u8]| {
            self.link.identity().0.is_trusted_issuer(der)
                && skiff_identity::seconds_left(der).is_some_and(|seconds| seconds >= 0)
        };
        if let Some(user) = certificate.filter(is_valid).and_then(certificate_user) {
            return Ok(user);
        }

        let unauthorized = || (StatusCode::UNAUTHORIZED, "Unauthorized".to_owned());
        let header = request.headers.get(http::header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        let bearer =
            header.and_then(|text| text.split_once(' ')).filter(|(kind, _)| kind.eq_ignore_ascii_case("bearer"));
        let token = bearer.map(|(_, token)| token.trim()).filter(|token| !token.is_empty()).ok_or_else(unauthorized)?;

        let status = self.review(TOKEN_REVIEWS, json!({"token": token}), "authenticated").await?;
        Ok(status.ok_or_else(unauthorized)?["user"].take())
    }

    /// Returns the status of a review if its field `verdict` is true.
    async fn review(&self, path: &str, spec: Value, verdict: &str) -> Result<Option<Value>, Rejection> {
        let key: [u8; 32] = Sha256::digest(spec.to_string()).into();
        let cache = || self.cache.lock();
        let cached = cache().get(&key).filter(|(expires_at, _)| *expires_at > Instant::now()).cloned();
        if let Some((_, status)) = cached {
            return Ok(Some(status).filter(|status| status[verdict] == true));
        }

        let _permit = self.reviews.acquire().await;
        let mut review = request(&self.link, "POST", path, &json!({"spec": spec})).await.map_err(|reason| {
            tracing::debug!("cannot review a request to the kubelet API: {reason}");
            let message = "the node cannot check credentials, because no server responds";
            (StatusCode::SERVICE_UNAVAILABLE, message.to_owned())
        })?;
        let status = review["status"].take();

        let has_passed = status[verdict] == true;
        let now = Instant::now();
        let mut cache = cache();
        cache.retain(|_, (expires_at, _)| *expires_at > now);
        if cache.len() < CACHED_MAX {
            let ttl = if has_passed { PASSED_TTL } else { FAILED_TTL };
            cache.insert(key, (now + ttl, status.clone()));
        }
        Ok(has_passed.then_some(status))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_path_segments_select_a_subresource() {
        for (path, expected) in [
            ("/metrics/cadvisor", "metrics"),
            ("/stats/summary", "stats"),
            ("/pods/", "pods proxy"),
            ("/healthz/ping", "healthz proxy"),
            ("/metricsx", "proxy"),
            ("//metrics", "proxy"),
            ("/containerLogs/metrics/p/c", "proxy"),
        ] {
            assert_eq!(subresources(path).join(" "), expected, "{path}");
        }
    }
}
