//! Certificates by ACME: the leader fills the Secrets that Ingresses and Gateways wish for, one after the other, and keeps them filled.
//!
//! Which authority is asked only those say who may write in kube-system: a tenant does not choose whom a server dials.

mod account;
mod order;
mod pace;
mod retry_after;
mod secrets;

use account::{CONFIG, SYSTEM};
use anyhow::{Context as _, ensure};
use jiff::Timestamp;
use pace::Pace;
use retry_after::RetryAfter;
use skiff_apiserver::Client;
use skiff_fleet::Beats;
use skiff_manager::Leading;
use skiff_reconcile::acme::{self, Wish};
use skiff_reconcile::{EventNote, MANAGER, gateway};
use skiff_view::{Change, Changes, Key};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::timeout;

/// How often all are looked at, though nothing has changed.
const LOOK: Duration = Duration::from_secs(60);
const ORDER_MAX: Duration = Duration::from_secs(180);

struct Keeper {
    leading: Leading,
    client: Client,
    beats: Arc<Beats>,
    pace: Pace,
    /// Certificates and keys whose Secrets were refused: an authority gives few for the same hosts.
    unwritten: BTreeMap<Key, [String; 2]>,
}

/// Runs while this server leads.
pub async fn run(leading: Leading, beats: Arc<Beats>) {
    let mut changes = leading.changes.subscribe();
    let mut keeper =
        Keeper { client: leading.client(MANAGER), leading, beats, pace: Pace::default(), unwritten: BTreeMap::new() };
    loop {
        // What has come until now is in the view.
        changes = changes.resubscribe();
        let wishes = acme::wishes(&keeper.leading.view.read());
        keeper.pace.keep(|key| wishes.contains_key(key), Timestamp::now());
        keeper.unwritten.retain(|key, _| wishes.contains_key(key));
        for (key, wish) in wishes.iter().filter(|(_, wish)| !wish.is_early || wish.refused.is_some()) {
            keeper.look(key, wish).await;
        }
        let concerns = |change: &Change| match change.resource.plural.as_str() {
            "secrets" => wishes.contains_key(&change.key),
            "configmaps" => change.key.name == CONFIG,
            plural => plural.starts_with("ingress") || change.resource.group == gateway::GROUP,
        };
        let news = async {
            while matches!(changes.recv().await?, Changes::These(news) if !news.iter().any(concerns)) {}
            Ok(())
        };
        if let Ok(Err(RecvError::Closed)) = timeout(LOOK, news).await {
            return;
        }
    }
}

impl Keeper {
    async fn look(&mut self, key: &Key, wish: &Wish) {
        // Who has mended something need not wait.
        let situation = {
            let view = self.leading.view.read();
            let config = view.config_maps.get(&Key::new(SYSTEM, CONFIG)).map(|one| &one.identity.resource_version);
            self.pace.follow_config(config.map_or("", String::as_str));
            let secret = view.secrets.get(key).map(|one| &one.identity.resource_version);
            format!("{:?}", (&wish.hosts, &wish.refused, config, secret))
        };
        if self.pace.waits(key, &situation, Timestamp::now()) {
            return;
        }
        let (warning, message) = match self.fill(key, wish).await {
            Ok(Some(renewal)) => return self.pace.rest(key, situation, renewal),
            Ok(None) => (false, format!("the Secret {:?} has a new certificate for {:?}", key.name, wish.hosts)),
            Err(error) => {
                let wait = self.pace.fail(key, situation, &wish.hosts, Timestamp::now());
                (true, format!("getting a certificate for {:?}: {error:#}; it is tried again in {wait:#}", wish.hosts))
            }
        };
        tracing::info!(secret = %key, "{message}");
        for note in &wish.notes {
            let reason = if warning { note.reason } else { "CertificateIssued" };
            let note = EventNote { warning, reason, message: message.clone(), ..note.clone() };
            self.leading.events.record(&self.client, &note, "acme").await;
        }
    }

    /// Gets a certificate, or says until when the one will do that is there.
    async fn fill(&mut self, key: &Key, Wish { hosts, refused, .. }: &Wish) -> anyhow::Result<Option<Timestamp>> {
        if let Some(why) = refused {
            anyhow::bail!("{why}");
        }
        if let Some(renewal) = self.renewal(key, hosts).await?.filter(|at| *at > Timestamp::now()) {
            return Ok(Some(renewal));
        }
        let is_good =
            |pair: &[String; 2]| pace::renewal(pair[0].as_bytes(), hosts).is_some_and(|at| at > Timestamp::now());
        let pair = match self.unwritten.remove(key).filter(is_good) {
            Some(pair) => pair,
            None => self.order(key, hosts).await?,
        };
        ensure!(
            is_good(&pair),
            "the authority gave one that is for other hosts or due already; look at this server's clock"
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
                "this namespace has ordered too many within an hour"
            );
            order::certificate(&account, hosts, (&self.client, &self.leading, &self.beats)).await
        };
        let ordered = timeout(ORDER_MAX, ordering).await;
        if let Some(until) = retry_after.take().filter(|_| !matches!(ordered, Ok(Ok(_)))) {
            // Most limits are per domain, and one tenant's must not stop the others' renewals.
            self.pace.hold(has_account.then(|| hosts.clone()), until);
        }
        secrets::remove(&self.client, &acme::challenges()).await;
        ordered.context("the authority takes too long")?
    }

    async fn renewal(&self, key: &Key, hosts: &BTreeSet<String>) -> anyhow::Result<Option<Timestamp>> {
        let secret = secrets::read(&self.client, key).await?;
        Ok(secret.and_then(|secret| pace::renewal(&secrets::entry(&secret, "tls.crt")?, hosts)))
    }
}
