//! One OIDC issuer and its cached keys. A dedicated task fetches them, so a slow or broken issuer only delays its own
//! tokens, and only briefly.

use super::claims::ClaimRules;
use super::config::IssuerConfig;
use super::keys::{KeySet, Token, Verdict};
use crate::components::auth::user::UserInfo;
use crate::outbound::dialer::download;
use skiff_daemon::tasks::{self, TaskResult, Tasks};
use skiff_json::Value;
use skiff_types::meta;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// Periodic refresh interval, after which withdrawn keys are no longer accepted.
const REFRESH: Duration = Duration::from_secs(600);
/// Minimum interval between fetches, however many unknown key IDs tokens name.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
/// Maximum backoff after a failure.
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// How long a token with an unknown key ID waits for a refresh.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// A trusted issuer. Dropping it stops its refresh task.
#[derive(Debug)]
pub struct Issuer {
    pub config: IssuerConfig,
    rules: ClaimRules,
    keys: Arc<Keys>,
    _refresh_task: Tasks,
}

#[derive(Debug, Default)]
struct Keys {
    cache: watch::Sender<KeyCache>,
    /// Signals that a token named an unknown key.
    refresh_needed: Notify,
}

#[derive(Debug, Default)]
struct KeyCache {
    set: Arc<KeySet>,
    /// The number of completed fetch attempts.
    attempts: u64,
    /// The error of the last attempt, or empty if it succeeded.
    problem: String,
}

impl Issuer {
    /// Starts fetching the issuer's keys. The keys of `previous` remain valid until the first fetch.
    pub fn start(config: IssuerConfig, rules: ClaimRules, previous: Option<&Issuer>) -> Issuer {
        let keys = Arc::new(Keys::default());
        if let Some(previous) = previous {
            let set = previous.keys.cache.borrow().set.clone();
            keys.cache.send_modify(|cache| cache.set = set);
        }
        let tasks = Tasks::new(()).about(&config.url);
        tasks.with((config.clone(), keys.clone())).spawn("oidc-keys", |(config, keys)| refresh_keys(config, keys));
        Issuer { config, rules, keys, _refresh_task: tasks }
    }

    /// Verifies a token that names this issuer, and maps it to a user. `now` is in Unix seconds.
    ///
    /// # Errors
    /// The reason why the token is rejected.
    pub async fn user(&self, token: &Token<'_>, now: i64) -> Result<UserInfo, String> {
        let (mut key_set, seen_attempts) = {
            let cache = self.keys.cache.borrow();
            (cache.set.clone(), cache.attempts)
        };

        if key_set.verify(token) == Verdict::UnknownKey {
            self.keys.refresh_needed.notify_one();
            let mut cache = self.keys.cache.subscribe();
            let refreshed =
                tokio::time::timeout(WAIT_MAX, cache.wait_for(|cache| cache.attempts > seen_attempts)).await;
            let Ok(Ok(cache)) = refreshed else { return Err("timed out fetching the issuer's keys".into()) };
            if !cache.problem.is_empty() {
                return Err(format!("failed to fetch the issuer's keys: {}", cache.problem));
            }
            key_set = cache.set.clone();
        }

        match key_set.verify(token) {
            Verdict::Signed => self.rules.user(&token.claims, now),
            Verdict::Forged => Err("failed to verify signature".into()),
            Verdict::UnknownKey => Err("the token is not signed by any of the issuer's keys".into()),
        }
    }
}

/// Fetches the keys at startup, on demand and periodically.
async fn refresh_keys(config: IssuerConfig, keys: Arc<Keys>) -> TaskResult {
    let mut backoff = BACKOFF_MIN;
    loop {
        let started_at = Instant::now();
        let result = fetch_keys(&config).await;
        let has_failed = result.is_err();
        tasks::report(result.as_ref().map_err(|error| format!("failed to fetch OIDC issuer keys: {error}")));

        keys.cache.send_modify(|cache| {
            cache.attempts += 1;
            cache.problem = result.as_ref().err().cloned().unwrap_or_default();
            // Cached keys stay valid while the issuer is unreachable.
            cache.set = result.map_or_else(|_| cache.set.clone(), Arc::new);
        });
        if has_failed {
            tokio::time::sleep(backoff).await;
            backoff = (backoff * 2).min(BACKOFF_MAX);
        } else {
            backoff = BACKOFF_MIN;
            let _ = tokio::time::timeout(REFRESH, keys.refresh_needed.notified()).await;
            tokio::time::sleep_until(started_at + BACKOFF_MIN).await;
        }
    }
}

async fn fetch_keys(config: &IssuerConfig) -> Result<KeySet, String> {
    let discovery_url = match config.discovery_url.as_str() {
        "" => format!("{}/.well-known/openid-configuration", config.url.trim_end_matches('/')),
        url => url.to_owned(),
    };
    let ca = config.certificate_authority.as_bytes();
    let document: Value = skiff_json::from_slice(&download(&discovery_url, ca).await?)
        .map_err(|error| format!("{discovery_url} is not valid JSON: {error}"))?;

    let issuer = meta::str_at(&document, &["issuer"]);
    if issuer != config.url {
        return Err(format!("{discovery_url} names the issuer {issuer:?}, expected {:?}", config.url));
    }

    let jwks_uri = meta::str_at(&document, &["jwks_uri"]);
    KeySet::read(&download(jwks_uri, ca).await?).map_err(|reason| format!("{jwks_uri}: {reason}"))
}
