//! The kubelet's CredentialProviderConfig (v1): the provider programs and the images that they match.

use crate::image::duration;
use serde::Deserialize;
use skiff_oci::auth::pattern;
use std::time::Duration;

const VERSION: &str = "kubelet.config.k8s.io/v1";
/// Supported plugin API versions, which are equivalent.
const PROTOCOLS: [&str; 3] = ["v1", "v1beta1", "v1alpha1"];
const PROTOCOL_GROUP: &str = "credentialprovider.kubelet.k8s.io/";

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Config {
    api_version: String,
    kind: String,
    providers: Vec<Provider>,
}

/// One provider.
#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Provider {
    /// The program's file name.
    pub name: String,
    pub match_images: Vec<String>,
    pub api_version: String,
    pub args: Option<Vec<String>>,
    pub env: Option<Vec<Variable>>,
    default_cache_duration: String,
    token_attributes: Option<serde_json::Value>,
}

#[derive(Deserialize)]
pub struct Variable {
    pub name: String,
    pub value: String,
}

impl Provider {
    /// Cache duration for responses that specify none.
    pub fn default_ttl(&self) -> Option<Duration> {
        duration::read(&self.default_cache_duration)
    }

    fn validation_error(&self) -> Option<&'static str> {
        let protocol = self.api_version.strip_prefix(PROTOCOL_GROUP).unwrap_or_default();
        Some(if matches!(self.name.as_str(), "" | "." | "..") || self.name.contains(['/', ' ']) {
            "name must be a file name without a directory"
        } else if !PROTOCOLS.contains(&protocol) {
            "apiVersion must be credentialprovider.kubelet.k8s.io/v1"
        } else if self.match_images.is_empty() || !self.match_images.iter().all(|glob| pattern::is_valid(glob)) {
            "matchImages must list HOST[:PORT][/PATH], with * in hosts only"
        } else if self.default_ttl().is_none() {
            "defaultCacheDuration must be a duration such as 12h or 0s"
        } else if self.token_attributes.is_some() {
            "tokenAttributes is not supported, because plugins receive no service account tokens; remove it"
        } else {
            return None;
        })
    }
}

/// Parses and validates the providers of a YAML or JSON file.
pub fn read(text: &str) -> Result<Vec<Provider>, String> {
    let config: Config = serde_yaml::from_str(text).map_err(|error| error.to_string())?;
    if config.api_version != VERSION || config.kind != "CredentialProviderConfig" {
        return Err(format!("it must be a CredentialProviderConfig of {VERSION}"));
    }

    for provider in &config.providers {
        if let Some(error) = provider.validation_error() {
            return Err(format!("provider {:?}: {error}", provider.name));
        }
    }
    Ok(config.providers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_provider_configurations() {
        let valid = "apiVersion: kubelet.config.k8s.io/v1\nkind: CredentialProviderConfig\nproviders:\n\
            - {name: cloud, matchImages: ['*.example'], defaultCacheDuration: 12h, args: [get],\n    \
            apiVersion: credentialprovider.kubelet.k8s.io/v1, env: [{name: A, value: b}]}";

        for (from, to, expected) in [
            ("12h", "0s", "taken"),
            ("[get]", "null", "taken"),
            ("12h", "-1h", "defaultCacheDuration must"),
            ("cloud", "../cloud", "name must"),
            ("'*.example'", "", "matchImages must"),
            ("*.example", "example/*", "matchImages must"),
            ("*.example", "example:*", "matchImages must"),
            ("v1,", "v2,", "apiVersion must"),
            ("ProviderConfig", "", "must be a CredentialProviderConfig"),
            ("args: [get]", "tokenAttributes: {cacheType: Token}", "not supported"),
            ("args", "arguments", "unknown field"),
        ] {
            let outcome = read(&valid.replace(from, to)).err().unwrap_or("taken".into());
            assert!(outcome.contains(expected), "{to}: {outcome}");
        }
    }
}
