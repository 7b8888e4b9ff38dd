//! One order (RFC 8555, section 7.4). The authority may come to any node and comes once, so it is called when all that live have its answers.

use super::secrets;
use anyhow::Context as _;
use instant_acme::{
    Account, AuthorizationStatus, ChallengeType, Identifier, NewOrder, Order, OrderStatus, RetryPolicy,
};
use skiff_apiserver::Client;
use skiff_fleet::Beats;
use skiff_manager::Leading;
use skiff_reconcile::acme;
use skiff_view::Secret;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// A node that does not say that it has the answers must not keep all certificates from being renewed.
const NODES_MAX: Duration = Duration::from_secs(20);

/// The chain and its new key, PEM.
pub async fn certificate(
    account: &Account,
    hosts: &BTreeSet<String>,
    (client, leading, beats): (&Client, &Leading, &Beats),
) -> anyhow::Result<[String; 2]> {
    let names: Vec<_> = hosts.iter().cloned().map(Identifier::Dns).collect();
    let mut order = account.new_order(&NewOrder::new(&names)).await.context("ordering")?;
    let answers = challenges(&mut order, false).await?.join("\n");
    let revision = secrets::write(client, &acme::challenges(), Secret::CHALLENGES, &[("token", &answers)]).await?;
    let applied =
        || beats.least_applied(leading.view.read().nodes.iter().map(|(key, _)| key.name.as_str()), Instant::now());
    let (begun, mut period) = (Instant::now(), tokio::time::interval(Duration::from_millis(100)));
    while applied() < revision && begun.elapsed() < NODES_MAX {
        period.tick().await;
    }
    challenges(&mut order, true).await?;
    let patience = RetryPolicy::new().timeout(Duration::from_secs(70));
    let outcome = order.poll_ready(&patience).await;
    if !matches!(outcome, Ok(OrderStatus::Ready)) {
        let why = complaint(&mut order).await.or(outcome.err().map(|error| error.to_string())).unwrap_or_default();
        anyhow::bail!("the authority was not convinced ({why}); each host must lead to port 80 of the nodes");
    }
    let key = order.finalize().await.context("asking for the signature")?;
    Ok([order.poll_certificate(&patience).await.context("fetching the certificate")?, key])
}

/// The answers to what is still to be proven. If they `are_served`, the authority is told to come for them.
async fn challenges(order: &mut Order, are_served: bool) -> anyhow::Result<Vec<String>> {
    let (mut all, mut answers) = (order.authorizations(), Vec::new());
    while let Some(one) = all.next().await {
        let mut one = one.context("reading what is to be proven")?;
        if one.status == AuthorizationStatus::Pending {
            let mut challenge = one.challenge(ChallengeType::Http01).context("the authority offers no HTTP-01")?;
            answers.push(challenge.key_authorization().as_str().to_owned());
            if are_served {
                challenge.set_ready().await.context("calling the authority")?;
            }
        }
    }
    Ok(answers)
}

/// What the authority found in place of an answer.
async fn complaint(order: &mut Order) -> Option<String> {
    let mut all = order.authorizations();
    loop {
        let mut one = all.next().await?.ok()?;
        if let Some(problem) = one.refresh().await.ok()?.challenges.iter().find_map(|tried| tried.error.as_ref()) {
            return problem.detail.clone();
        }
    }
}
