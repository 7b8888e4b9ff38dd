//! Registry credentials, and their lookup in Docker configuration files.

use super::pattern;
use crate::digest::Digest;
use crate::name::ImageName;
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use serde_json::Value;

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

/// Each match in a Docker configuration may cost a pull attempt.
const MATCHES_MAX: usize = 16;

/// Docker's user name for a password that is an OAuth refresh token.
pub const IDENTITY_TOKEN: &str = "<token>";

impl Credentials {
    /// A Docker configuration that holds only these credentials, for one image's registry.
    pub fn to_docker_config(&self, image: &ImageName) -> Vec<u8> {
        let entry = serde_json::json!({"username": self.username, "password": self.password});
        serde_json::json!({"auths": {&image.registry: entry}}).to_string().into_bytes()
    }

    /// The best match for an image in a Docker configuration: the content of a `kubernetes.io/dockerconfigjson` secret
    /// (`{"auths": {...}}`) or of the older `dockercfg` form (the inner object alone).
    pub fn from_docker_config(text: &[u8], image: &ImageName) -> Option<Credentials> {
        Credentials::all_from_docker_config(text, image).into_iter().next()
    }

    /// Every match, best first. Keys match as in the kubelet, which tries them all.
    pub fn all_from_docker_config(text: &[u8], image: &ImageName) -> Vec<Credentials> {
        let config: Value = serde_json::from_slice(text).unwrap_or_default();
        let entries = field(&config, "auths").unwrap_or(&config).as_object().into_iter().flatten();
        let repository = format!("{}/", image.family());

        let mut matches: Vec<_> =
            entries.filter_map(|(key, entry)| Some((rank(key, &repository)?, decode(entry)?))).collect();
        matches.sort_by_key(|(rank, _)| std::cmp::Reverse(*rank));
        matches.dedup_by(|(_, later), (_, earlier)| later == earlier);
        matches.into_iter().take(MATCHES_MAX).map(|(_, credentials)| credentials).collect()
    }

    /// A hash that identifies the credentials without storing them.
    pub fn digest(&self) -> String {
        let parts = [self.username.as_bytes(), &[0], self.password.as_bytes()];
        Digest::of(&parts.concat()).to_string()
    }
}

/// Go's JSON decoder ignores the case of keys, and some tools write `Username`.
fn field<'a>(object: &'a Value, name: &str) -> Option<&'a Value> {
    object.as_object()?.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
}

fn decode(entry: &Value) -> Option<Credentials> {
    let text = |name| field(entry, name)?.as_str().filter(|text| !text.is_empty());
    let pair = |username: &str, password: &str| Credentials { username: username.into(), password: password.into() };
    if let Some(token) = text("identitytoken") {
        return Some(pair(IDENTITY_TOKEN, token));
    }

    // base64(1) wraps its lines, and some tools omit the padding.
    let encoded = text("auth").unwrap_or_default().replace(['\r', '\n', ' ', '='], "");
    let decoded = STANDARD_NO_PAD.decode(encoded).unwrap_or_default();
    match str::from_utf8(&decoded).ok().and_then(|pair| pair.split_once(':')) {
        Some((username, password)) => Some(pair(username, password)),
        None => Some(pair(text("username")?, text("password").unwrap_or_default())),
    }
}

/// How well a key matches a repository that ends with a slash; greater is better. A key that ends within a path
/// component matches too, but last.
fn rank(key: &str, repository: &str) -> Option<(bool, (usize, usize))> {
    let prefix = format!("{}/", key.trim_end_matches('/'));
    let is_component_match = pattern::covers(&prefix, repository);
    (is_component_match || pattern::covers(key, repository))
        .then(|| (is_component_match, pattern::specificity(&prefix)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_most_specific_docker_config_entry() {
        let config =
            br#"{"auths":{"https://index.docker.io/v1/":{"auth":"aHViOnB3"},"quay.io":{"username":"q","password":"1"},
            "quay.io/team":{"username":"t","password":"2"},"*.example.com":{"username":"e","password":"3"},
            "azure.example":{"auth":"MDAwMDo=","identitytoken":"r"}}}"#;

        for (image, expected) in [
            ("nginx", Some("hub:pw")),
            ("quay.io/a/b", Some("q:1")),
            ("quay.io/team/b", Some("t:2")),
            ("quay.io/teams/b", Some("q:1")),
            ("registry.example.com/x", Some("e:3")),
            ("azure.example/x", Some("<token>:r")),
            ("ghcr.io/x/y", None),
        ] {
            let name = ImageName::parse(image).unwrap();
            let actual = Credentials::from_docker_config(config, &name)
                .map(|found| format!("{}:{}", found.username, found.password));
            assert_eq!(actual.as_deref(), expected, "{image}");
        }
    }

    #[test]
    fn every_matching_entry_is_returned() {
        let config = br#"{"auths":{"*.r.*.example":{"auth":"YTp\nwdw"},"eu-*.r.a.example/team":{"Username":"b","auth":null},
            "https://eu-1.r.a.example/v2/team/web":{"username":"stale","auth":"Yzpwdw=="},"*.example:5000":{"username":"d"}}}"#;
        for (image, expected) in [
            ("eu-1.r.a.example/team/web", "cba"),
            ("eu-2.r.a.example/teams", "ab"),
            ("eu-1.r.a.example:5000/team/web", ""),
            ("x.r.a.b.example/web", ""),
            ("x.example:5000/web", "d"),
        ] {
            let found = Credentials::all_from_docker_config(config, &ImageName::parse(image).unwrap());
            assert_eq!(found.into_iter().map(|found| found.username).collect::<String>(), expected, "{image}");
        }
    }
}
