//! ACME certificate controller. The leader obtains and renews the TLS Secrets that Ingresses and Gateways request, one
//! at a time.
//!
//! The ACME server is configured in kube-system, so tenants cannot choose what a server connects to.

mod account;
mod order;
mod rate_limit;
mod retry_after;
mod secrets;

use crate::state::Leader;
use account::{CONFIG, SYSTEM};
use anyhow::{Context as _, ensure};
use jiff::Timestamp;
use rate_limit::OrderLimiter;
use retry_after::RetryAfter;
use skiff_api::status::Status;
use skiff_apiserver::Client;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_fleet::Heartbeats;
use skiff_manager::LeaderContext;
use skiff_reconcile::acme::{self, CertificateRequest};
use skiff_reconcile::{EventNote, MANAGER, gateway};
use skiff_view::{Change, Changes, Key};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::timeout;

/// Resync interval.
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);
const ORDER_TIMEOUT: Duration = Duration::from_secs(180);

struct AcmeController {
    leading: LeaderContext,
    client: Client,
    beats: Arc<Heartbeats>,
    pace: OrderLimiter,
    /// Certificates and keys whose Secret write failed, cached because CAs limit duplicate certificates.
    unwritten: BTreeMap<Key, [String; 2]>,
}

/// Runs while this server leads.
pub async fn run(Leader { server, leading, .. }: Leader) -> TaskResult {
    let mut changes = leading.changes.subscribe();
    let mut controller = AcmeController {
        client: leading.client(MANAGER),
        leading,
        beats: server.heartbeats.clone(),
        pace: OrderLimiter::default(),
        unwritten: BTreeMap::new(),
    };
    loop {
        // The view already includes all earlier changes.
        changes = changes.resubscribe();
        let wishes = acme::certificate_requests(&controller.leading.view.read());
        controller.pace.prune(|key| wishes.contains_key(key), Timestamp::now());
        controller.unwritten.retain(|key, _| wishes.contains_key(key));
        for (key, wish) in wishes.iter().filter(|(_, wish)| !wish.is_premature || wish.rejection.is_some()) {
            controller.reconcile(key, wish).await;
        }
        let concerns = |change: &Change| match change.resource.plural.as_str() {
            "secrets" => wishes.contains_key(&change.key),
            "configmaps" => change.key.name == CONFIG,
            plural => plural.starts_with("ingress") || change.resource.group == gateway::GROUP,
        };
        let update = async {
            while matches!(changes.recv().await?, Changes::These(update) if !update.iter().any(concerns)) {}
            Ok(())
        };
        if let Ok(Err(RecvError::Closed)) = timeout(RESYNC_INTERVAL, update).await {
            return Ok(());
        }
    }
}

impl AcmeController {
    async fn reconcile(&mut self, key: &Key, wish: &CertificateRequest) {
        // A change of any input resets the backoff.
        let situation = {
            let view = self.leading.view.read();
            let config = view.config_maps.get(&Key::new(SYSTEM, CONFIG)).map(|one| &one.identity.resource_version);
            self.pace.follow_config(config.map_or("", String::as_str));
            let secret = view.secrets.get(key).map(|one| &one.identity.resource_version);
            format!("{:?}", (&wish.hosts, &wish.rejection, config, secret))
        };
        if self.pace.waits(key, &situation, Timestamp::now()) {
            return;
        }
        let (warning, message) = match self.ensure_certificate(key, wish).await {
            Ok(Some(renewal)) => return self.pace.rest(key, situation, renewal),
            Ok(None) => (false, format!("the Secret {:?} has a new certificate for {:?}", key.name, wish.hosts)),
            Err(error) => {
                // Other errors concern one tenant's certificate, and are reported in its events.
                if error.downcast_ref::<Status>().is_some_and(|status| status.code >= 500) {
                    tasks::report_item_error(&format_args!("{key}: {error:#}"));
                }
                let wait = self.pace.fail(key, situation, &wish.hosts, Timestamp::now());
                (true, format!("obtaining a certificate for {:?}: {error:#}; retrying in {wait:#}", wish.hosts))
            }
        };
        tracing::info!(secret = %key, "{message}");
        for note in &wish.notes {
            let reason = if warning { note.reason } else { "CertificateIssued" };
            let note = EventNote { warning, reason, message: message.clone(), ..note.clone() };
            self.leading.events.record(&self.client, &note, "acme").await;
        }
    }

    /// Obtains a certificate, or returns the existing one's renewal time.
    async fn ensure_certificate(
        &mut self,
        key: &Key,
        CertificateRequest { hosts, rejection: refused, .. }: &CertificateRequest,
    ) -> anyhow::Result<Option<Timestamp>> {
        if let Some(reason) = refused {
            anyhow::bail!("{reason}");
        }
        if let Some(renewal) = self.renewal(key, hosts).await?.filter(|at| *at > Timestamp::now()) {
            return Ok(Some(renewal));
        }
        let is_good =
            |pair: &[String; 2]| rate_limit::renewal(pair[0].as_bytes(), hosts).is_some_and(|at| at > Timestamp::now());
        let pair = match self.unwritten.remove(key).filter(is_good) {
            Some(pair) => pair,
            None => self.order(key, hosts).await?,
        };
        ensure!(
            is_good(&pair),
            "the ACME server issued a certificate that is for other hosts or already due for renewal; check this server's clock"
        );
        let written =
            secrets::write(&self.client, key, "kubernetes.io/tls", &[("tls.crt", &pair[0]), ("tls.key", &pair[1])])
                .await;
        written.inspect_err(|_| drop(self.unwritten.insert(key.clone(), pair)))?;
        Ok(None)
    }

    async fn order(&mut self, key: &Key, hosts: &BTreeSet<String>) -> anyhow::Result<[String; 2]> {
        ensure!(
            self.pace.held_until(hosts, Timestamp::now()).is_none(),
            "the ACME server's Retry-After has not passed"
        );
        let (retry_after, mut has_account) = (RetryAfter::default(), false);
        let ordering = async {
            let account = account::open(&self.client, &retry_after).await?;
            has_account = true;
            ensure!(
                self.pace.spend(&key.namespace, Timestamp::now()),
                "this namespace has ordered too many certificates within an hour"
            );
            order::certificate(&account, hosts, (&self.client, &self.leading, &self.beats)).await
        };
        let ordered = timeout(ORDER_TIMEOUT, ordering).await;
        if let Some(until) = retry_after.take().filter(|_| !matches!(ordered, Ok(Ok(_)))) {
            // Most rate limits are per domain, and one tenant's must not block the others' renewals.
            self.pace.hold(has_account.then(|| hosts.clone()), until);
        }
        secrets::remove(&self.client, &acme::challenges()).await;
        ordered.context("the ACME order timed out")?
    }

    async fn renewal(&self, key: &Key, hosts: &BTreeSet<String>) -> anyhow::Result<Option<Timestamp>> {
        let secret = secrets::read(&self.client, key).await?;
        Ok(secret.and_then(|secret| rate_limit::renewal(&secrets::entry(&secret, "tls.crt")?, hosts)))
    }
}
