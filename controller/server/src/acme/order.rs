//! One ACME order (RFC 8555, section 7.4). The CA validates once against any node, so validation starts only after all
//! live nodes have the challenge responses.

use super::secrets;
use anyhow::Context as _;
use instant_acme::{
    Account, AuthorizationStatus, ChallengeType, Identifier, NewOrder, Order, OrderStatus, RetryPolicy,
};
use skiff_apiserver::Client;
use skiff_fleet::Heartbeats;
use skiff_manager::LeaderContext;
use skiff_reconcile::acme;
use skiff_view::Secret;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// A node that never acknowledges the challenges must not block all renewals.
const NODE_SYNC_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the certificate chain and its new key as PEM.
pub async fn certificate(
    account: &Account,
    hosts: &BTreeSet<String>,
    (client, leading, beats): (&Client, &LeaderContext, &Heartbeats),
) -> anyhow::Result<[String; 2]> {
    let names: Vec<_> = hosts.iter().cloned().map(Identifier::Dns).collect();
    let mut order = account.new_order(&NewOrder::new(&names)).await.context("ordering")?;
    let responses = challenges(&mut order, false).await?.join("\n");
    let revision = secrets::write(client, &acme::challenges(), Secret::CHALLENGES, &[("token", &responses)]).await?;
    let applied =
        || beats.least_applied(leading.view.read().nodes.iter().map(|(key, _)| key.name.as_str()), Instant::now());
    let (begun, mut period) = (Instant::now(), tokio::time::interval(Duration::from_millis(100)));
    while applied() < revision && begun.elapsed() < NODE_SYNC_TIMEOUT {
        period.tick().await;
    }
    challenges(&mut order, true).await?;
    let retry = RetryPolicy::new().timeout(Duration::from_secs(70));
    let outcome = order.poll_ready(&retry).await;
    if !matches!(outcome, Ok(OrderStatus::Ready)) {
        let reason =
            validation_error(&mut order).await.or(outcome.err().map(|error| error.to_string())).unwrap_or_default();
        anyhow::bail!("ACME validation failed ({reason}); each host must resolve to the nodes, with port 80 reachable");
    }
    let key = order.finalize().await.context("finalizing the order")?;
    Ok([order.poll_certificate(&retry).await.context("fetching the certificate")?, key])
}

/// Returns the key authorizations of pending challenges. If they `are_served`, also requests validation.
async fn challenges(order: &mut Order, are_served: bool) -> anyhow::Result<Vec<String>> {
    let (mut all, mut responses) = (order.authorizations(), Vec::new());
    while let Some(one) = all.next().await {
        let mut one = one.context("reading the authorizations")?;
        if one.status == AuthorizationStatus::Pending {
            let mut challenge =
                one.challenge(ChallengeType::Http01).context("the ACME server offers no HTTP-01 challenge")?;
            responses.push(challenge.key_authorization().as_str().to_owned());
            if are_served {
                challenge.set_ready().await.context("requesting validation")?;
            }
        }
    }
    Ok(responses)
}

/// Returns the ACME server's validation error.
async fn validation_error(order: &mut Order) -> Option<String> {
    let mut all = order.authorizations();
    loop {
        let mut one = all.next().await?.ok()?;
        if let Some(problem) = one.refresh().await.ok()?.challenges.iter().find_map(|tried| tried.error.as_ref()) {
            return problem.detail.clone();
        }
    }
}
