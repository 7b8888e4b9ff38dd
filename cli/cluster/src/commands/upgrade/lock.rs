//! The Lease that keeps two upgrades from running at once.
//!
//! As in Kubernetes leader election, a Lease has expired when it is seen unchanged for its duration, so the clocks of
//! two administrators need not agree.

use anyhow::{Context as _, bail};
use skiff_client::{Api, ApiError};
use skiff_console::progress::ProgressArgs;
use skiff_json::{Value, json};
use skiff_operations::polling::Poller;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";
const NAME: &str = "skiff-upgrade";
const DURATION: Duration = Duration::from_secs(15);
const RENEW_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long [`UpgradeLock::check`] waits for the API.
const OUTAGE_MAX: Duration = Duration::from_secs(60);

pub struct UpgradeLock {
    api: Api,
    holder: String,
}

fn status_code(error: &anyhow::Error) -> Option<u16> {
    error.downcast_ref::<ApiError>().map(|error| error.code)
}

fn path() -> String {
    format!("{LEASES}/{NAME}")
}

fn now() -> String {
    format!("{:.6}", jiff::Timestamp::now())
}

impl UpgradeLock {
    pub async fn acquire(api: &Api, progress: ProgressArgs) -> anyhow::Result<UpgradeLock> {
        let host = nix::unistd::gethostname().unwrap_or_default();
        let holder = format!("{}_{}_{:08x}", host.to_string_lossy(), std::process::id(), rand::random::<u32>());
        let mut lease = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": NAME},
            "spec": {"holderIdentity": holder, "leaseDurationSeconds": DURATION.as_secs(), "renewTime": now()}});
        let lock = UpgradeLock { api: api.clone(), holder };

        match api.post(LEASES, &lease).await {
            Err(error) if status_code(&error) == Some(409) => {}
            created => return created.map(|_| lock).context("taking the upgrade lock"),
        }

        let observed = api.get(&path()).await.context("reading the upgrade lock")?;
        let current_holder = observed["spec"]["holderIdentity"].as_str().unwrap_or_default();
        let expiry = Poller::new(RENEW_INTERVAL / 2, DURATION);
        let _step = progress.step(format!("waiting for the upgrade lock of {current_holder} to expire"));
        while !expiry.has_expired() && api.get(&path()).await.is_ok_and(|current| current == observed) {
            expiry.pause().await;
        }
        // The precondition fails if the Lease was renewed. A failed read must not shorten the wait.
        lease["metadata"]["resourceVersion"] = observed["metadata"]["resourceVersion"].clone();
        if !expiry.has_expired() || api.put(&path(), &lease).await.is_err() {
            bail!("another upgrade is running ({current_holder}); try again when it has ended");
        }
        Ok(lock)
    }

    async fn renew(&self) -> anyhow::Result<Value> {
        let patch = json!([{"op": "test", "path": "/spec/holderIdentity", "value": self.holder},
            {"op": "add", "path": "/spec/renewTime", "value": now()}]);
        timeout(REQUEST_TIMEOUT, self.api.patch(&path(), "application/json-patch+json", &patch)).await?
    }

    pub async fn renew_forever(&self) -> std::convert::Infallible {
        loop {
            sleep(RENEW_INTERVAL).await;
            let _ = self.renew().await;
        }
    }

    /// Fails unless this process still holds the lock. Call it before each change.
    pub async fn check(&self) -> anyhow::Result<()> {
        let is_lost = |error: &anyhow::Error| matches!(status_code(error), Some(400 | 404 | 422));

        match Poller::new(RENEW_INTERVAL / 4, OUTAGE_MAX).retry(|| self.renew(), |error| !is_lost(error)).await {
            Err(error) if is_lost(&error) => bail!("another upgrade has taken over"),
            result => result.map(drop).context("renewing the upgrade lock"),
        }
    }

    /// Deletes the Lease if the API responds. Otherwise it expires.
    pub async fn release(self) {
        if let Ok(lease) = self.renew().await {
            let options = json!({"preconditions": {"resourceVersion": lease["metadata"]["resourceVersion"]}});
            let _ = timeout(REQUEST_TIMEOUT, self.api.delete(&path(), &options)).await;
        }
    }
}
