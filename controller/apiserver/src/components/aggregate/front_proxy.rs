//! The front proxy CA, by which extension servers authenticate API servers and trust the user headers that they send.
//!
//! It is separate from the cluster CA, so that a user certificate is never mistaken for a proxy's (Kubernetes
//! documentation, "CA reusage and conflicts"). Its key is in the store, and each server issues its own client
//! certificate from it.

use crate::storage::objects::ObjectStore;
use serde::{Deserialize, Serialize};
use skiff_api::status::Status;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_identity::{Ca, CertPair, ReloadableCert, Subject, Trust};
use skiff_store::{Compare, KeyRange, Op, RangeRequest, Txn};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// The store key of the CA. It is not an API object, so permission to read Secrets does not expose it. It holds a
/// private key and should be encrypted at rest.
pub const FRONT_PROXY_KEY: &str = "/skiff/front-proxy/authority";
/// The common name of all front proxy certificates. No other name is accepted.
pub const NAME: &str = "front-proxy-client";
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The stored CA, in PEM.
#[derive(Serialize, Deserialize)]
struct Record {
    certificate: String,
    key: String,
}

/// The credentials that this server presents to extension servers.
#[derive(Debug)]
pub struct ProxyCredentials {
    /// The CA certificate, in PEM.
    pub authority: String,
    pub own: ReloadableCert,
}

/// The front proxy credentials, issued on first use and renewed at half their lifetime. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct FrontProxy(Arc<Mutex<Option<Arc<ProxyCredentials>>>>);

impl FrontProxy {
    pub async fn credentials(&self, store: &ObjectStore) -> Result<Arc<ProxyCredentials>, Status> {
        let mut cached = self.0.lock().await;
        if let Some(credentials) = cached.as_ref().filter(|credentials| !credentials.own.pair().renewal_due()) {
            return Ok(credentials.clone());
        }

        let to_status = |error: &dyn std::fmt::Display| {
            Status::service_unavailable(format!("failed to issue the front proxy certificate: {error}"))
        };
        let ca =
            Ca::load(authority(store).await.map_err(|error| to_status(&error))?).map_err(|error| to_status(&error))?;
        let pair = ca.issue(&Subject::User { name: NAME.into(), group: None }).map_err(|error| to_status(&error))?;
        let client_cert = ReloadableCert::new(pair).map_err(|error| to_status(&error))?;
        let credentials = Arc::new(ProxyCredentials { authority: ca.certificate().to_owned(), own: client_cert });

        *cached = Some(credentials.clone());
        Ok(credentials)
    }

    /// Adds the front proxy CA to the listener's trust roots, once the store is readable.
    pub async fn add_to_trust(self, store: ObjectStore, trust: Trust) -> TaskResult {
        loop {
            let result = match self.credentials(&store).await {
                Ok(credentials) => trust.set_proxy_cas(&credentials.authority).map_err(|error| error.to_string()),
                Err(status) => Err(status.message),
            };
            if tasks::report(result.map_err(|reason| format!("loading the front proxy CA: {reason}"))).is_some() {
                return Ok(());
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

/// Loads the front proxy CA, or creates it if it is missing. A CA whose encryption key is lost is regenerated, which
/// only interrupts trust briefly.
async fn authority(store: &ObjectStore) -> anyhow::Result<CertPair> {
    loop {
        // Check before the read: if the keys were already loaded, a decryption failure is permanent.
        let has_keys = store.has_keys();
        let request = RangeRequest { range: KeyRange::key(FRONT_PROXY_KEY), ..Default::default() };
        let response = store.store().range(request).await?;
        let stored = response.kvs.first();
        match stored.map(|kv| store.decrypt(kv)) {
            Some(Ok(value)) => {
                let Record { certificate, key } = skiff_json::from_slice(&value)?;
                return Ok(CertPair { certificate, key });
            }
            Some(Err(error)) if !has_keys => return Err(error.into()),
            Some(Err(error)) => tracing::warn!("{error}; generating a new front proxy CA"),
            None => {}
        }

        let CertPair { certificate, key } = Ca::generate()?.pair().clone();
        let put = Op::put(FRONT_PROXY_KEY, skiff_json::to_vec(&Record { certificate, key })?);
        // If another server wins the race, the next iteration loads its CA.
        let unchanged = Compare::mod_revision(FRONT_PROXY_KEY, stored.map_or(0, |kv| kv.mod_revision));
        store.txn(Txn { compare: vec![unchanged], ..Txn::of(put) }).await?;
    }
}
