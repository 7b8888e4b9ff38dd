//! All issuers that a server trusts, and where it lets strangers in: exchanged as a whole when the configuration changes.

use super::claims::Rules;
use super::config::{Anonymous, AuthenticationConfiguration, IssuerConfig, SignInOptions};
use super::issuer::Issuer;
use super::keys::Token;
use crate::auth::user::UserInfo;
use crate::config::Config;
use crate::settings;
use anyhow::{Context as _, bail};
use skiff_api::validate::FieldError;
use std::sync::{Arc, PoisonError, RwLock};

/// The versions of the configuration that mean the same.
const VERSIONS: [&str; 3] =
    ["apiserver.config.k8s.io/v1", "apiserver.config.k8s.io/v1beta1", "apiserver.config.k8s.io/v1alpha1"];

/// What a configuration comes to, before anybody is asked for keys.
#[derive(Debug, Default)]
pub struct Trusted {
    issuers: Vec<(IssuerConfig, Rules)>,
    anonymous: Option<Anonymous>,
}

impl Trusted {
    /// Reads what the options name.
    ///
    /// # Errors
    /// The file, the field and the reason.
    pub fn load(config: &Config) -> anyhow::Result<Trusted> {
        let SignInOptions { configuration, oidc, .. } = &config.sign_in;
        let own = config.tokens.issuer();
        match (configuration, oidc) {
            (None, None) => Ok(Trusted::default()),
            (Some(_), Some(_)) => bail!(
                "an authentication configuration and --oidc flags cannot both be given: write the issuer into the file"
            ),
            (Some(path), None) => {
                let trusted = settings::load(path, |text| Trusted::parse(text, own))?;
                if !config.anonymous && trusted.anonymous.is_some() {
                    bail!("{}: anonymous: --no-anonymous says it already; use one of them", path.display());
                }
                Ok(trusted)
            }
            (None, Some(options)) => {
                let authorities = match &options.ca_file {
                    Some(path) => std::fs::read_to_string(path)
                        .with_context(|| format!("reading --oidc-ca-file {}", path.display()))?,
                    None => String::new(),
                };
                let read =
                    AuthenticationConfiguration { jwt: vec![options.authenticator(authorities)], anonymous: None };
                Trusted::of(&read, own)
                    .map_err(|why| anyhow::anyhow!("the --oidc flags, as a configuration has them: {why}"))
            }
        }
    }

    /// `own`: the issuer of this cluster's service accounts, whose tokens are known without a configuration.
    fn parse(text: &str, own: &str) -> Result<Trusted, String> {
        Trusted::of(&settings::parse(text, "AuthenticationConfiguration", &VERSIONS)?, own)
    }

    fn of(config: &AuthenticationConfiguration, own: &str) -> Result<Trusted, String> {
        let mut problems = Vec::new();
        let mut issuers: Vec<(IssuerConfig, Rules)> = Vec::new();
        for (index, authenticator) in config.jwt.iter().enumerate() {
            let at = format!("jwt[{index}]");
            let url = authenticator.issuer.url.as_str();
            if issuers.iter().any(|(known, _)| known.url == url) {
                problems.push(FieldError::duplicate(format!("{at}.issuer.url"), url));
            }
            if url == own {
                let detail = "this is the issuer of the cluster's own service accounts";
                problems.push(FieldError::invalid(format!("{at}.issuer.url"), url, detail));
            }
            issuers.push((authenticator.issuer.clone(), Rules::read(authenticator, &at, &mut problems)));
        }
        if config.anonymous.as_ref().is_some_and(|anonymous| !anonymous.enabled && !anonymous.conditions.is_empty()) {
            let detail = "enabled should be set to true when conditions are defined";
            problems.push(FieldError::forbidden("anonymous.conditions", detail));
        }
        settings::refuse(&problems).map(|()| Trusted { issuers, anonymous: config.anonymous.clone() })
    }
}

/// Those in force; clones are the same ones.
#[derive(Clone, Debug, Default)]
pub struct Issuers(Arc<RwLock<Arc<InForce>>>);

#[derive(Debug, Default)]
struct InForce {
    issuers: Vec<Issuer>,
    anonymous: Option<Anonymous>,
}

impl Issuers {
    fn now(&self) -> Arc<InForce> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn exchange(&self, trusted: Trusted) {
        let before = self.now();
        let start = |(config, rules): (IssuerConfig, Rules)| {
            let same = before.issuers.iter().find(|issuer| issuer.config == config);
            Issuer::start(config, rules, same)
        };
        let issuers = trusted.issuers.into_iter().map(start).collect();
        let anonymous = trusted.anonymous;
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(InForce { issuers, anonymous });
    }

    /// Trusts them from now on, and follows the file that says so.
    pub fn keep(&self, config: &Config, trusted: Trusted) {
        self.exchange(trusted);
        if let Some(path) = config.sign_in.configuration.clone() {
            let (issuers, own) = (self.clone(), config.tokens.issuer().to_owned());
            tokio::spawn(settings::follow(path, move |text| {
                issuers.exchange(Trusted::parse(text, &own)?);
                Ok(())
            }));
        }
    }

    /// Whether a request without credentials is let in as nobody.
    pub fn lets_strangers_in(&self, path: &str) -> bool {
        self.now().anonymous.as_ref().is_none_or(|anonymous| {
            let is_open = anonymous.conditions.is_empty() || anonymous.conditions.iter().any(|open| open.path == path);
            anonymous.enabled && is_open
        })
    }

    /// The user of a token, or why it is nobody's; None where it is of no issuer that is trusted. `now` in seconds since 1970.
    pub async fn user(&self, token: &str, now: i64) -> Option<Result<UserInfo, String>> {
        let trusted = self.now();
        if trusted.issuers.is_empty() {
            return None;
        }
        let token = Token::read(token)?;
        let issuer = trusted.issuers.iter().find(|issuer| issuer.config.url == token.issuer())?;
        Some(issuer.user(&token, now).await)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configurations_are_read_whole() {
        let check = |text: &str, expect: &str| {
            let text = format!("apiVersion: apiserver.config.k8s.io/v1\nkind: AuthenticationConfiguration\n{text}");
            let why = Trusted::parse(&text, "https://own").err().unwrap_or_default();
            assert!(if expect.is_empty() { why.is_empty() } else { why.contains(expect) }, "{text}: {why}");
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
