//! A webhook endpoint from a kubeconfig, reloaded on use so that tokens, certificates and CAs can be rotated without a
//! restart. The files are not updated atomically, so an inconsistent set is ignored.

use super::kubeconfig;
use parking_lot::Mutex;
use skiff_api::webhook::WebhookEndpoint;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long the files are cached. They are small and local.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct ReloadingEndpoint {
    path: PathBuf,
    cached: Mutex<CachedEndpoint>,
}

#[derive(Debug)]
struct CachedEndpoint {
    endpoint: Arc<WebhookEndpoint>,
    checked_at: Instant,
    /// The last load error, so that it is logged only once.
    last_error: String,
}

impl ReloadingEndpoint {
    /// # Errors
    /// The kubeconfig is unreadable or invalid.
    pub fn load(path: &Path) -> anyhow::Result<ReloadingEndpoint> {
        let endpoint = Arc::new(kubeconfig::read(path)?);
        let cached = CachedEndpoint { endpoint, checked_at: Instant::now(), last_error: String::new() };
        Ok(ReloadingEndpoint { path: path.into(), cached: Mutex::new(cached) })
    }

    /// The current endpoint, or the last valid one while the files are invalid.
    pub fn now(&self) -> Arc<WebhookEndpoint> {
        let mut cached = self.cached.lock();
        if cached.checked_at.elapsed() >= RELOAD_INTERVAL {
            cached.checked_at = Instant::now();
            match kubeconfig::read(&self.path) {
                Ok(endpoint) if endpoint == *cached.endpoint => cached.last_error.clear(),
                Ok(endpoint) => {
                    tracing::info!(file = %self.path.display(), "reloaded kubeconfig");
                    cached.endpoint = Arc::new(endpoint);
                    cached.last_error = String::new();
                }
                Err(error) => {
                    let message = format!("{error:#}");
                    if message != cached.last_error {
                        tracing::error!("{message}; keeping the previous configuration");
                    }
                    cached.last_error = message;
                }
            }
        }

        cached.endpoint.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_api::webhook::Credentials;
    use skiff_identity::{CertPair, Subject};
    use skiff_json::json;

    #[tokio::test(start_paused = true)]
    async fn reloads_files_named_by_kubeconfig() {
        let temporary = skiff_test_support::temp_dir("kubeconfig");
        let dir = temporary.path().to_owned();
        let config = dir.join("config");
        let token = dir.join("token");
        std::fs::write(&token, "one\n").unwrap();
        let text = json!({
            "clusters": [{"name": "c", "cluster": {"server": "https://hook.example"}}],
            "users": [{"name": "u", "user": {"tokenFile": "token"}}],
        });

        std::fs::write(&config, text.to_string()).unwrap();
        let endpoint = ReloadingEndpoint::load(&config).unwrap();
        let current_token = || endpoint.now().credentials.token.clone();
        std::fs::write(&token, "two\n").unwrap();

        assert_eq!(current_token(), "one", "the reload interval has not elapsed");
        tokio::time::advance(RELOAD_INTERVAL).await;
        assert_eq!(current_token(), "two");

        std::fs::remove_file(&token).unwrap();
        tokio::time::advance(RELOAD_INTERVAL).await;
        assert_eq!(current_token(), "two", "the previous value stays in use");

        std::fs::write(&token, "\n").unwrap();
        tokio::time::advance(RELOAD_INTERVAL).await;
        assert_eq!(current_token(), "two", "an empty file keeps the previous value");

        std::fs::write(&token, "three\n").unwrap();
        tokio::time::advance(RELOAD_INTERVAL).await;
        assert_eq!(current_token(), "three");
    }

    #[tokio::test(start_paused = true)]
    async fn new_certificate_waits_for_matching_key() {
        let temporary = skiff_test_support::temp_dir("kubeconfig-pair");
        let dir = temporary.path().to_owned();
        let ca = skiff_identity::Ca::generate().unwrap();
        let pair = || ca.issue(&Subject::User { name: "us".into(), group: None }).unwrap();
        let old = pair();
        let new = pair();
        let write = |name: &str, text: &str| std::fs::write(dir.join(name), text).unwrap();
        let user = json!({"client-certificate": "certificate", "client-key": "key"});
        let clusters = json!([{"name": "c", "cluster": {"server": "https://hook.example"}}]);

        write("config", &json!({"clusters": clusters, "users": [{"name": "u", "user": user}]}).to_string());
        write("certificate", &old.certificate);
        write("key", &old.key);
        let endpoint = ReloadingEndpoint::load(&dir.join("config")).unwrap();
        let mut found = Vec::new();

        for (name, text) in [("certificate", ""), ("certificate", &new.certificate), ("key", &new.key)] {
            write(name, text);
            tokio::time::advance(RELOAD_INTERVAL).await;
            found.push(endpoint.now().credentials.clone());
        }

        let credentials_of = |pair: &CertPair| Credentials {
            certificate: pair.certificate.clone().into(),
            key: pair.key.clone().into(),
            token: String::new(),
        };

        assert!(
            found == [credentials_of(&old), credentials_of(&old), credentials_of(&new)],
            "the old pair stays in use until the new one is complete"
        );
    }
}
