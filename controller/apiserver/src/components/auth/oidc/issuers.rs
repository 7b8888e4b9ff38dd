//! The trusted OIDC issuers and the anonymous access settings, replaced atomically when the configuration changes.

use super::claims::ClaimRules;
use super::config::{Anonymous, AuthenticationConfiguration, AuthenticationOptions, IssuerConfig};
use super::issuer::Issuer;
use super::keys::Token;
use crate::components::auth::user::UserInfo;
use crate::components::config_file;
use crate::config::Config;
use anyhow::{Context as _, bail};
use parking_lot::RwLock;
use skiff_api::field_error::FieldError;
use skiff_daemon::tasks::Tasks;
use std::sync::Arc;

/// Accepted API versions, which are equivalent.
const VERSIONS: [&str; 3] =
    ["apiserver.config.k8s.io/v1", "apiserver.config.k8s.io/v1beta1", "apiserver.config.k8s.io/v1alpha1"];

/// A validated configuration, before any keys are fetched.
#[derive(Debug, Default)]
pub struct IssuerSettings {
    issuers: Vec<(IssuerConfig, ClaimRules)>,
    anonymous: Option<Anonymous>,
}

impl IssuerSettings {
    /// Loads the configuration from the file or the flags.
    ///
    /// # Errors
    /// The configuration is invalid. The error names the file, the field and the reason.
    pub fn load(config: &Config, options: &AuthenticationOptions) -> anyhow::Result<IssuerSettings> {
        let AuthenticationOptions { configuration, oidc, .. } = options;
        let cluster_issuer = config.tokens.issuer();
        match (configuration, oidc) {
            (None, None) => Ok(IssuerSettings::default()),
            (Some(_), Some(_)) => bail!(
                "an authentication configuration and --oidc flags are mutually exclusive; add the issuer to the file"
            ),
            (Some(path), None) => {
                let settings = config_file::load(path, |text| IssuerSettings::parse(text, cluster_issuer))?;
                if !config.anonymous && settings.anonymous.is_some() {
                    bail!("{}: anonymous: conflicts with --no-anonymous; use only one of them", path.display());
                }
                Ok(settings)
            }
            (None, Some(options)) => {
                let ca_pem = match &options.ca_file {
                    Some(path) => std::fs::read_to_string(path)
                        .with_context(|| format!("reading --oidc-ca-file {}", path.display()))?,
                    None => String::new(),
                };
                let from_flags =
                    AuthenticationConfiguration { jwt: vec![options.authenticator(ca_pem)], anonymous: None };
                IssuerSettings::of(&from_flags, cluster_issuer)
                    .map_err(|error| anyhow::anyhow!("invalid --oidc flags (shown as configuration fields): {error}"))
            }
        }
    }

    /// `cluster_issuer` is the cluster's service account issuer, which the configuration must not list.
    fn parse(text: &str, cluster_issuer: &str) -> Result<IssuerSettings, String> {
        IssuerSettings::of(&config_file::parse(text, "AuthenticationConfiguration", &VERSIONS)?, cluster_issuer)
    }

    fn of(config: &AuthenticationConfiguration, cluster_issuer: &str) -> Result<IssuerSettings, String> {
        let mut problems = Vec::new();
        let mut issuers: Vec<(IssuerConfig, ClaimRules)> = Vec::new();
        for (index, authenticator) in config.jwt.iter().enumerate() {
            let path = format!("jwt[{index}]");
            let url = authenticator.issuer.url.as_str();
            if issuers.iter().any(|(existing, _)| existing.url == url) {
                problems.push(FieldError::duplicate(format!("{path}.issuer.url"), url));
            }
            if url == cluster_issuer {
                let detail = "this is the issuer of the cluster's own service accounts";
                problems.push(FieldError::invalid(format!("{path}.issuer.url"), url, detail));
            }
            issuers.push((authenticator.issuer.clone(), ClaimRules::read(authenticator, &path, &mut problems)));
        }

        if config.anonymous.as_ref().is_some_and(|anonymous| !anonymous.enabled && !anonymous.conditions.is_empty()) {
            let detail = "conditions have no effect unless enabled is true";
            problems.push(FieldError::forbidden("anonymous.conditions", detail));
        }

        config_file::fail_on_problems(&problems)
            .map(|()| IssuerSettings { issuers, anonymous: config.anonymous.clone() })
    }
}

/// The active issuers. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Issuers(Arc<RwLock<Arc<ActiveIssuers>>>);

#[derive(Debug, Default)]
struct ActiveIssuers {
    issuers: Vec<Issuer>,
    anonymous: Option<Anonymous>,
}

impl Issuers {
    fn now(&self) -> Arc<ActiveIssuers> {
        self.0.read().clone()
    }

    fn replace(&self, settings: IssuerSettings) {
        let previous = self.now();
        let start = |(config, rules): (IssuerConfig, ClaimRules)| {
            let unchanged = previous.issuers.iter().find(|issuer| issuer.config == config);
            Issuer::start(config, rules, unchanged)
        };
        let issuers = settings.issuers.into_iter().map(start).collect();
        let anonymous = settings.anonymous;
        *self.0.write() = Arc::new(ActiveIssuers { issuers, anonymous });
    }

    /// Activates the issuers, and watches the configuration file for changes.
    pub fn activate(&self, config: &Config, options: &AuthenticationOptions, settings: IssuerSettings, tasks: &Tasks) {
        self.replace(settings);
        if let Some(path) = options.configuration.clone() {
            let tasks = tasks.with((self.clone(), config.tokens.issuer().to_owned()));
            tasks.spawn("authentication-config", move |(issuers, cluster_issuer)| {
                config_file::watch_file(path.clone(), move |text| {
                    issuers.replace(IssuerSettings::parse(text, &cluster_issuer)?);
                    Ok(())
                })
            });
        }
    }

    /// Whether a request without credentials is accepted as anonymous.
    pub fn allows_anonymous(&self, path: &str) -> bool {
        self.now().anonymous.as_ref().is_none_or(|anonymous| {
            let is_path_allowed =
                anonymous.conditions.is_empty() || anonymous.conditions.iter().any(|condition| condition.path == path);
            anonymous.enabled && is_path_allowed
        })
    }

    /// Authenticates a token. Returns `None` if it is not from a trusted issuer. `now` is in Unix seconds.
    pub async fn user(&self, token: &str, now: i64) -> Option<Result<UserInfo, String>> {
        let active = self.now();
        if active.issuers.is_empty() {
            return None;
        }
        let token = Token::read(token)?;
        let issuer = active.issuers.iter().find(|issuer| issuer.config.url == token.issuer())?;
        Some(issuer.user(&token, now).await)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_entire_configuration() {
        let check = |text: &str, expected: &str| {
            let text = format!("apiVersion: apiserver.config.k8s.io/v1\nkind: AuthenticationConfiguration\n{text}");
            let error = IssuerSettings::parse(&text, "https://own").err().unwrap_or_default();
            assert!(if expected.is_empty() { error.is_empty() } else { error.contains(expected) }, "{text}: {error}");
        };

        let issuer = |url: &str| {
            format!(
                "- issuer: {{url: {url}, audiences: [a]}}\n  claimMappings: {{username: {{claim: sub, prefix: ''}}}}\n"
            )
        };

        check("", "");
        check(&format!("jwt:\n{}", issuer("https://a")), "");
        check(&format!("jwt:\n{}{}", issuer("https://a"), issuer("https://a")), "jwt[1].issuer.url: Duplicate value");
        check(&format!("jwt:\n{}", issuer("https://own")), "the cluster's own service accounts");
        check("anonymous: {enabled: false, conditions: [{path: /livez}]}", "anonymous.conditions: Forbidden");
        check("jwt: [{issuer: {url: 7}}]", "jwt[0].issuer.url: invalid type");
    }
}
