//! Reads the certificates of sites, once for each version of their Secret.

use crate::{ServerState, acme};
use anyhow::Context as _;
use jiff::Timestamp;
use skiff_api::kinds;
use skiff_types::base64;
use skiff_view::{Key, View};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

/// The reads of one round stop after this time, and continue in the next.
const READ_TIME: Duration = Duration::from_millis(500);

type Validity = Option<Range<Timestamp>>;

#[derive(Default)]
pub struct Certificates {
    /// With the resourceVersion that was read.
    secrets: BTreeMap<Key, (String, Validity)>,
    /// The CA bundle, and when its first certificate expires.
    ca: (String, Option<Timestamp>),
}

impl Certificates {
    /// Leaves out the Secrets whose current version could not be read.
    pub async fn of_secrets(
        &mut self,
        server: &ServerState,
        view: &View,
        wanted: BTreeSet<&Key>,
    ) -> BTreeMap<Key, Validity> {
        let version = |key: &Key| view.secrets.get(key).map(|secret| &secret.identity.resource_version);
        self.secrets.retain(|key, (read, _)| wanted.contains(key) && version(key) == Some(read));

        let unread = wanted.iter().filter(|key| !self.secrets.contains_key(**key));
        let unread: Vec<_> = unread.filter_map(|key| Some((*key, version(key)?))).collect();
        let reads = async {
            for (key, version) in unread {
                self.secrets.insert(key.clone(), (version.clone(), read(server, key).await?));
            }
            anyhow::Ok(())
        };
        if let Ok(Err(error)) = tokio::time::timeout(READ_TIME, reads).await {
            tracing::debug!("cannot read the certificate of a site: {error:#}");
        }

        let known = |key: &Key| match version(key) {
            Some(_) => Some((key.clone(), self.secrets.get(key)?.1.clone())),
            None => Some((key.clone(), None)),
        };
        wanted.into_iter().filter_map(known).collect()
    }

    pub fn ca_expiry(&mut self, bundle: String) -> Option<Timestamp> {
        if self.ca.0 != bundle {
            let expiry = acme::validity(bundle.as_bytes()).map(|validity| validity.end);
            self.ca = (bundle, expiry);
        }
        self.ca.1
    }
}

async fn read(server: &ServerState, key: &Key) -> anyhow::Result<Validity> {
    let kind = kinds::by_resource("", "v1", "secrets").context("there are no Secrets")?;
    let secret = server.client()?.find(&kind, &key.namespace, &key.name).await?;

    let pem = secret.and_then(|secret| base64::decode(secret["data"]["tls.crt"].as_str()?));
    Ok(pem.and_then(|pem| acme::validity(&pem)))
}
