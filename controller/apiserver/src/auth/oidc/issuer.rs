//! One issuer and its keys. A task of its own reads them, so that an issuer that is slow or broken is waited for by its own tokens only, and for a short while.

use super::claims::Rules;
use super::config::IssuerConfig;
use super::keys::{KeySet, Token, Verdict};
use crate::auth::user::UserInfo;
use crate::reach::download;
use serde_json::Value;
use skiff_api::meta;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

/// How often keys are read without a cause: those that an issuer withdrew are good no longer then.
const REFRESH: Duration = Duration::from_secs(600);
/// How often at most, whatever keys tokens name.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// The longest pause after a failure.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// How long a token waits for the key that it names.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// An issuer that is trusted, as long as this lives.
#[derive(Debug)]
pub struct Issuer {
    pub config: IssuerConfig,
    rules: Rules,
    keys: Arc<Keys>,
    _reading: AbortOnDropHandle<()>,
}

#[derive(Debug, Default)]
struct Keys {
    known: watch::Sender<Known>,
    /// A token names a key that is not known.
    wanted: Notify,
}

#[derive(Debug, Default)]
struct Known {
    set: Arc<KeySet>,
    /// How often it was tried to read them.
    attempts: u64,
    /// Why it last failed; empty where it did not.
    problem: String,
}

impl Issuer {
    /// Begins to read the issuer's keys. Until they are read, those are good that were known `before`.
    pub fn start(config: IssuerConfig, rules: Rules, before: Option<&Issuer>) -> Issuer {
        let keys = Arc::new(Keys::default());
        if let Some(before) = before {
            let set = before.keys.known.borrow().set.clone();
            keys.known.send_modify(|known| known.set = set);
        }
        let reading = tokio::spawn(keep(config.clone(), keys.clone()));
        Issuer { config, rules, keys, _reading: AbortOnDropHandle::new(reading) }
    }

    /// The user of a token that says that it is of this issuer. `now` in seconds since 1970.
    ///
    /// # Errors
    /// Why it is nobody.
    pub async fn user(&self, token: &Token<'_>, now: i64) -> Result<UserInfo, String> {
        let (mut set, seen) = {
            let known = self.keys.known.borrow();
            (known.set.clone(), known.attempts)
        };
        if set.judge(token) == Verdict::UnknownKey {
            self.keys.wanted.notify_one();
            let mut known = self.keys.known.subscribe();
            let newer = tokio::time::timeout(WAIT_MAX, known.wait_for(|known| known.attempts > seen)).await;
            let Ok(Ok(known)) = newer else { return Err("the issuer does not tell its keys in time".into()) };
            if !known.problem.is_empty() {
                return Err(format!("the issuer's keys cannot be read: {}", known.problem));
            }
            set = known.set.clone();
        }
        match set.judge(token) {
            Verdict::Signed => self.rules.user(&token.claims, now),
            Verdict::Forged => Err("failed to verify signature".into()),
            Verdict::UnknownKey => Err("no key of the issuer has signed it".into()),
        }
    }
}

/// Reads the keys now, when they are wanted, and now and then.
async fn keep(config: IssuerConfig, keys: Arc<Keys>) {
    let mut pause = PAUSE_MIN;
    loop {
        let began = Instant::now();
        let read = read(&config).await;
        let has_failed = read.is_err();
        if let Err(why) = &read
            && keys.known.borrow().problem.is_empty()
        {
            tracing::warn!(issuer = config.url, %why, "the keys of an issuer cannot be read; it is tried again");
        }
        keys.known.send_modify(|known| {
            known.attempts += 1;
            known.problem = read.as_ref().err().cloned().unwrap_or_default();
            // What was good stays good while the issuer is away.
            known.set = read.map_or_else(|_| known.set.clone(), Arc::new);
        });
        if has_failed {
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        } else {
            pause = PAUSE_MIN;
            let _ = tokio::time::timeout(REFRESH, keys.wanted.notified()).await;
            tokio::time::sleep_until(began + PAUSE_MIN).await;
        }
    }
}

async fn read(config: &IssuerConfig) -> Result<KeySet, String> {
    let discovery = match config.discovery_url.as_str() {
        "" => format!("{}/.well-known/openid-configuration", config.url.trim_end_matches('/')),
        other => other.to_owned(),
    };
    let ca = config.certificate_authority.as_bytes();
    let found: Value = serde_json::from_slice(&download(&discovery, ca).await?)
        .map_err(|error| format!("{discovery} is no JSON: {error}"))?;
    let issuer = meta::str_at(&found, &["issuer"]);
    if issuer != config.url {
        return Err(format!("{discovery} is of the issuer {issuer:?}, not of {:?}", config.url));
    }
    let keys = meta::str_at(&found, &["jwks_uri"]);
    KeySet::read(&download(keys, ca).await?).map_err(|why| format!("{keys}: {why}"))
}
