//! Responses of kubelet credential provider plugins (CredentialProviderResponse), with their cache scope and lifetime.

use crate::image::duration;
use serde::Deserialize;
use skiff_oci::Credentials;
use skiff_oci::ImageName;
use skiff_oci::auth::pattern;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Response {
    api_version: String,
    kind: String,
    cache_key_type: Scope,
    cache_duration: Option<String>,
    auth: Option<BTreeMap<String, Auth>>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct Auth {
    username: String,
    password: String,
}

/// The images for which a response may be cached.
#[derive(Deserialize)]
enum Scope {
    Image,
    Registry,
    Global,
}

/// A cached plugin response.
pub struct CachedResponse {
    requested: ImageName,
    scope: Scope,
    pub expires_at: Instant,
    auth: BTreeMap<String, Auth>,
}

impl CachedResponse {
    /// Parses the response to a request of this `version`. Errors quote none of it, because any part may be a password.
    pub fn read(
        text: &[u8],
        version: &str,
        requested: &ImageName,
        now: Instant,
        ttl: Option<Duration>,
    ) -> Result<CachedResponse, String> {
        let response = serde_json::from_slice::<Response>(text).ok();
        let response =
            response.filter(|parsed| parsed.kind == "CredentialProviderResponse" && parsed.api_version == version);
        let response = response.ok_or_else(|| {
            format!("its output is not a CredentialProviderResponse of {version} with a cacheKeyType")
        })?;
        let ttl = response.cache_duration.as_deref().map_or(ttl, duration::read).unwrap_or_default();
        let auth = response.auth.unwrap_or_default();
        Ok(CachedResponse { requested: requested.clone(), scope: response.cache_key_type, expires_at: now + ttl, auth })
    }

    /// Whether it also applies to this image.
    pub fn applies_to(&self, image: &ImageName) -> bool {
        match self.scope {
            Scope::Image => self.requested.family() == image.family(),
            Scope::Registry => self.requested.registry == image.registry,
            Scope::Global => true,
        }
    }

    /// The credentials for an image, most specific match first.
    pub fn credentials(&self, image: &ImageName) -> Vec<Credentials> {
        let mut matching: Vec<_> = self.auth.iter().filter(|(key, _)| pattern::covers(key, &image.family())).collect();
        matching.sort_by_key(|(key, _)| std::cmp::Reverse(pattern::specificity(key)));
        matching
            .iter()
            .map(|(_, auth)| Credentials { username: auth.username.clone(), password: auth.password.clone() })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RESPONSE: &str = r#"{"apiVersion": "v", "kind": "CredentialProviderResponse", "cacheKeyType": "Image", "cacheDuration": null,
        "auth": {"*.example": {"password": "any"}, "one.example": {"password": "host"}, "one.example/web": {"password": "path"}}}"#;

    fn name(text: &str) -> ImageName {
        ImageName::parse(text).unwrap()
    }

    fn read(from: &str, to: &str, now: Instant) -> Option<CachedResponse> {
        CachedResponse::read(
            RESPONSE.replace(from, to).as_bytes(),
            "v",
            &name("one.example/web:1"),
            now,
            Some(Duration::from_secs(7)),
        )
        .ok()
    }

    #[test]
    fn response_expires_after_cache_duration() {
        let now = Instant::now();
        let check = |from, to, expected| {
            assert_eq!(read(from, to, now).map(|response| (response.expires_at - now).as_secs()), expected, "{to}")
        };

        check("null", "null", Some(7));
        check("null", r#""1h0m0s""#, Some(3600));
        check("null", r#""0s""#, Some(0));
        check("Image", "Pod", None);
        check(r#""v""#, r#""w""#, None);
        check("Response", "Request", None);
    }

    #[test]
    fn response_applies_within_cache_scope() {
        for (scope, image, expected) in [
            ("Image", "one.example/web:2", Some("path host any")),
            ("Image", "one.example/db", None),
            ("Registry", "one.example/db", Some("host any")),
            ("Registry", "two.example/web", None),
            ("Global", "two.example/web", Some("any")),
            ("Global", "one.test/web", Some("")),
        ] {
            let response = read("Image", scope, Instant::now()).unwrap();
            let passwords: Vec<_> =
                response.credentials(&name(image)).into_iter().map(|credentials| credentials.password).collect();
            assert_eq!(
                response.applies_to(&name(image)).then(|| passwords.join(" ")).as_deref(),
                expected,
                "{scope} {image}"
            );
        }
    }
}
