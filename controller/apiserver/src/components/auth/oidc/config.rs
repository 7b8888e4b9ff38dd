//! The AuthenticationConfiguration file format, and conversion of the `--oidc-*` flags to it.
//!
//! Source: Kubernetes API reference, `AuthenticationConfiguration` of apiserver.config.k8s.io/v1.

use serde::Deserialize;
use std::path::PathBuf;
use std::time::Duration;

/// Options for external authenticators.
#[derive(Clone, Debug, Default)]
pub struct AuthenticationOptions {
    /// An AuthenticationConfiguration, YAML or JSON. It is reloaded when it changes.
    pub configuration: Option<PathBuf>,
    /// A single issuer from flags. Mutually exclusive with `configuration`.
    pub oidc: Option<OidcOptions>,
    /// The kubeconfig of a token webhook, and the TTL of its cached responses.
    pub token_webhook: Option<(PathBuf, Duration)>,
}

/// The `--oidc-*` flags, with the same meanings as in kube-apiserver.
#[derive(Clone, Debug, Default)]
pub struct OidcOptions {
    pub issuer_url: String,
    pub client_id: String,
    pub username_claim: String,
    /// If empty, the issuer URL and `#` (no prefix for the `email` claim). `-` disables the prefix.
    pub username_prefix: String,
    pub groups_claim: String,
    pub groups_prefix: String,
    pub ca_file: Option<PathBuf>,
    /// `claim=value`.
    pub required_claims: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct AuthenticationConfiguration {
    pub jwt: Vec<JwtAuthenticator>,
    pub anonymous: Option<Anonymous>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct Anonymous {
    pub enabled: bool,
    /// The paths that allow anonymous access. Empty means all paths.
    pub conditions: Vec<AnonymousCondition>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AnonymousCondition {
    pub path: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct JwtAuthenticator {
    pub issuer: IssuerConfig,
    pub claim_validation_rules: Vec<ClaimValidationRule>,
    pub claim_mappings: ClaimMappings,
    pub user_validation_rules: Vec<UserValidationRule>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct IssuerConfig {
    pub url: String,
    #[serde(rename = "discoveryURL")]
    pub discovery_url: String,
    /// PEM.
    pub certificate_authority: String,
    pub audiences: Vec<String>,
    pub audience_match_policy: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct ClaimValidationRule {
    pub claim: String,
    pub required_value: String,
    pub expression: String,
    pub message: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct ClaimMappings {
    pub username: Mapping,
    pub groups: Mapping,
    pub uid: Mapping,
    pub extra: Vec<ExtraMapping>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct Mapping {
    pub claim: String,
    pub prefix: Option<String>,
    pub expression: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct ExtraMapping {
    pub key: String,
    pub value_expression: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct UserValidationRule {
    pub expression: String,
    pub message: String,
}

impl OidcOptions {
    /// The equivalent configuration entry. `ca_pem` is the content of the CA file.
    pub fn authenticator(&self, ca_pem: String) -> JwtAuthenticator {
        let claim_mapping =
            |claim: &str, prefix: String| Mapping { claim: claim.into(), prefix: Some(prefix), ..Mapping::default() };
        let username_claim = if self.username_claim.is_empty() { "sub" } else { &self.username_claim };
        let prefix = match self.username_prefix.as_str() {
            "-" => String::new(),
            "" if username_claim != "email" => format!("{}#", self.issuer_url),
            prefix => prefix.to_owned(),
        };

        let required_rules = self.required_claims.iter().map(|pair| {
            let (claim, value) = pair.split_once('=').unwrap_or((pair, ""));
            ClaimValidationRule { claim: claim.into(), required_value: value.into(), ..Default::default() }
        });
        let groups = match self.groups_claim.as_str() {
            "" => Mapping::default(),
            groups_claim => claim_mapping(groups_claim, self.groups_prefix.clone()),
        };

        JwtAuthenticator {
            issuer: IssuerConfig {
                url: self.issuer_url.clone(),
                certificate_authority: ca_pem,
                audiences: vec![self.client_id.clone()],
                ..Default::default()
            },
            claim_validation_rules: required_rules.collect(),
            claim_mappings: ClaimMappings {
                username: claim_mapping(username_claim, prefix),
                groups,
                ..Default::default()
            },
            user_validation_rules: Vec::new(),
        }
    }
}
