//! What a plugin answers (CredentialProviderResponse), and for which images and how long that is remembered.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::Deserialize;

use super::pattern;
use crate::image::credentials::Credentials;
use crate::image::duration;
use crate::image::name::ImageName;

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

/// For which images the plugin would answer the same.
#[derive(Deserialize)]
enum Scope {
    Image,
    Registry,
    Global,
}

/// What a plugin has said.
pub struct Answer {
    asked: ImageName,
    scope: Scope,
    pub until: Instant,
    auth: BTreeMap<String, Auth>,
}

impl Answer {
    /// Reads the answer to a question in this `version`. An error quotes nothing of it, as any part may be a password.
    pub fn read(
        text: &[u8],
        version: &str,
        asked: &ImageName,
        now: Instant,
        good_for: Option<Duration>,
    ) -> Result<Answer, String> {
        let response = serde_json::from_slice::<Response>(text).ok();
        let response = response.filter(|said| said.kind == "CredentialProviderResponse" && said.api_version == version);
        let response = response
            .ok_or_else(|| format!("its answer is no CredentialProviderResponse of {version} with a cacheKeyType"))?;
        let good_for = response.cache_duration.as_deref().map_or(good_for, duration::read).unwrap_or_default();
        let auth = response.auth.unwrap_or_default();
        Ok(Answer { asked: asked.clone(), scope: response.cache_key_type, until: now + good_for, auth })
    }

    /// Whether it stands for a question about this image.
    pub fn is_about(&self, image: &ImageName) -> bool {
        match self.scope {
            Scope::Image => self.asked.family() == image.family(),
            Scope::Registry => self.asked.registry == image.registry,
            Scope::Global => true,
        }
    }

    /// The passwords for an image, the one that is most surely meant first.
    pub fn credentials(&self, image: &ImageName) -> Vec<Credentials> {
        let mut found: Vec<_> = self.auth.iter().filter(|(key, _)| pattern::covers(key, &image.family())).collect();
        found.sort_by_key(|(key, _)| std::cmp::Reverse(pattern::precision(key)));
        found
            .iter()
            .map(|(_, auth)| Credentials { username: auth.username.clone(), password: auth.password.clone() })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAID: &str = r#"{"apiVersion": "v", "kind": "CredentialProviderResponse", "cacheKeyType": "Image", "cacheDuration": null,
        "auth": {"*.example": {"password": "any"}, "one.example": {"password": "host"}, "one.example/web": {"password": "path"}}}"#;

    fn name(text: &str) -> ImageName {
        ImageName::parse(text).unwrap()
    }

    fn read(from: &str, to: &str, now: Instant) -> Option<Answer> {
        Answer::read(
            SAID.replace(from, to).as_bytes(),
            "v",
            &name("one.example/web:1"),
            now,
            Some(Duration::from_secs(7)),
        )
        .ok()
    }

    #[test]
    fn how_long_an_answer_is_good() {
        let now = Instant::now();
        let check =
            |from, to, expect| assert_eq!(read(from, to, now).map(|it| (it.until - now).as_secs()), expect, "{to}");
        check("null", "null", Some(7));
        check("null", r#""1h0m0s""#, Some(3600));
        check("null", r#""0s""#, Some(0));
        check("Image", "Pod", None);
        check(r#""v""#, r#""w""#, None);
        check("Response", "Request", None);
    }

    #[test]
    fn what_an_answer_is_good_for() {
        let check = |scope: &str, image: &str, expect: Option<&str>| {
            let answer = read("Image", scope, Instant::now()).unwrap();
            let passwords: Vec<_> = answer.credentials(&name(image)).into_iter().map(|one| one.password).collect();
            assert_eq!(
                answer.is_about(&name(image)).then(|| passwords.join(" ")).as_deref(),
                expect,
                "{scope} {image}"
            );
        };
        check("Image", "one.example/web:2", Some("path host any"));
        check("Image", "one.example/db", None);
        check("Registry", "one.example/db", Some("host any"));
        check("Registry", "two.example/web", None);
        check("Global", "two.example/web", Some("any"));
        check("Global", "one.test/web", Some(""));
    }
}
