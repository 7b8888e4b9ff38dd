//! Registry credentials, and their lookup in Docker configuration files.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;

use super::digest::Digest;
use super::name::ImageName;

/// Credentials for a registry.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// User name.
    pub username: String,
    /// Password or token.
    pub password: String,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Credentials({}, ...)", self.username)
    }
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct Entry {
    auth: String,
    username: String,
    password: String,
    identitytoken: String,
}

/// Docker's user name for a password that is an OAuth refresh token.
pub(super) const IDENTITY_TOKEN: &str = "<token>";

impl Credentials {
    /// A Docker configuration that holds only these credentials, for one image's registry.
    pub fn to_docker_config(&self, image: &ImageName) -> Vec<u8> {
        let entry = serde_json::json!({"username": self.username, "password": self.password});
        serde_json::json!({"auths": {&image.registry: entry}}).to_string().into_bytes()
    }

    /// The best match for an image in a Docker configuration: the content of a `kubernetes.io/dockerconfigjson` secret
    /// (`{"auths": {...}}`) or of the older `dockercfg` form (the inner object alone).
    pub fn from_docker_config(text: &[u8], image: &ImageName) -> Option<Credentials> {
        let value: serde_json::Value = serde_json::from_slice(text).ok()?;
        let auths = value.get("auths").unwrap_or(&value).as_object()?;
        let full = image.family();
        let mut best: Option<(usize, Credentials)> = None;
        for (key, entry) in auths {
            let Some(length) = match_length(key, &image.registry, &full) else { continue };
            let Some(credentials) = serde_json::from_value::<Entry>(entry.clone()).ok().and_then(Entry::credentials)
            else {
                continue;
            };
            if best.as_ref().is_none_or(|(have, _)| length > *have) {
                best = Some((length, credentials));
            }
        }
        best.map(|(_, credentials)| credentials)
    }
}

impl Credentials {
    /// A hash that identifies the credentials without storing them.
    pub(super) fn digest(&self) -> String {
        let parts = [self.username.as_bytes(), &[0], self.password.as_bytes()];
        Digest::of(&parts.concat()).to_string()
    }
}

impl Entry {
    fn credentials(self) -> Option<Credentials> {
        if !self.identitytoken.is_empty() {
            return Some(Credentials { username: IDENTITY_TOKEN.into(), password: self.identitytoken });
        }
        if !self.username.is_empty() {
            return Some(Credentials { username: self.username, password: self.password });
        }
        let text = String::from_utf8(STANDARD.decode(self.auth.trim()).ok()?).ok()?;
        let (username, password) = text.split_once(':')?;
        Some(Credentials { username: username.into(), password: password.into() })
    }
}

/// The length of the match between a Docker configuration key and an image name, if they match.
fn match_length(key: &str, registry: &str, full: &str) -> Option<usize> {
    let key = key.trim_start_matches("https://").trim_start_matches("http://").trim_end_matches('/');
    let key = key.trim_end_matches("/v1").trim_end_matches("/v2");
    let key = match key.strip_prefix("index.docker.io") {
        Some(rest) => format!("docker.io{rest}"),
        None => key.to_owned(),
    };
    if let Some(domain) = key.strip_prefix("*.") {
        let (_, rest) = registry.split_once('.')?;
        return (rest == domain).then_some(domain.len());
    }
    let covers = full.strip_prefix(key.as_str()).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    covers.then_some(key.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn docker_configurations() {
        let config =
            br#"{"auths":{"https://index.docker.io/v1/":{"auth":"aHViOnB3"},"quay.io":{"username":"q","password":"1"},
            "quay.io/team":{"username":"t","password":"2"},"*.example.com":{"username":"e","password":"3"},
            "azure.example":{"auth":"MDAwMDo=","identitytoken":"r"}}}"#;
        let check = |image: &str, expect: Option<&str>| {
            let name = ImageName::parse(image).unwrap();
            let got = Credentials::from_docker_config(config, &name)
                .map(|found| format!("{}:{}", found.username, found.password));
            assert_eq!(got.as_deref(), expect, "{image}");
        };
        check("nginx", Some("hub:pw"));
        check("quay.io/a/b", Some("q:1"));
        check("quay.io/team/b", Some("t:2"));
        check("quay.io/teams/b", Some("q:1"));
        check("registry.example.com/x", Some("e:3"));
        check("azure.example/x", Some("<token>:r"));
        check("ghcr.io/x/y", None);
    }
}
