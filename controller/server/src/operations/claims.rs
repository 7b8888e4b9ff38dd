//! Enters work in the record that the leader's task for maintenance does not drive, so that the two exclude each other.

use super::stored::{self, Stored};
use crate::ServerState;
use anyhow::{Context as _, Result};
use jiff::{SignedDuration, Timestamp};
use skiff_api::kinds;
use skiff_maintenance::exclusion::Activity;
use skiff_maintenance::{Claim, Observations, World};
use skiff_routes::operations::RENEW_INTERVAL;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// `skiff upgrade` renews its Lease every second.
const RENEWAL_WAIT: Duration = Duration::from_secs(3);
const CLOCK_ERROR_MAX: SignedDuration = SignedDuration::from_hours(24);

/// An interrupted upgrade may leave its Lease behind, and its clock is not this server's.
pub async fn is_upgrade_locked(server: &ServerState) -> Result<bool> {
    let leases = kinds::by_resource("coordination.k8s.io", "v1", "leases").context("leases are not served")?;
    let client = server.client()?;
    let Some(before) = client.find(&leases, "kube-system", "skiff-upgrade").await? else { return Ok(false) };

    let renewed = skiff_types::meta::str_at(&before, &["spec", "renewTime"]).parse::<Timestamp>();
    if renewed.is_ok_and(|renewed| Timestamp::now().duration_since(renewed) > CLOCK_ERROR_MAX) {
        return Ok(false);
    }

    tokio::time::sleep(RENEWAL_WAIT).await;
    Ok(client.find(&leases, "kube-system", "skiff-upgrade").await?.is_some_and(|after| after != before))
}

/// Adds or renews a claim. A change of storage excludes none of the kinds that have claims, so it is not observed.
pub async fn hold(server: &ServerState, claim: &Claim) -> Result<()> {
    let seen = Observations { is_upgrade_locked: is_upgrade_locked(server).await?, ..Observations::default() };

    loop {
        let stored = Stored::read(server).await?;
        let view = stored::current_view(server).await?;

        let mut next = stored.record.clone();
        skiff_maintenance::claim(&mut next, claim.clone(), World { view: &view, seen: &seen, now: Timestamp::now() })?;
        if stored.replace(server, &next, None).await? {
            return Ok(());
        }
    }
}

pub async fn release(server: &ServerState, id: u32) -> Result<()> {
    stored::update(server, None, |record| record.claims.retain(|claim| claim.id != id)).await
}

/// Runs `work` under a claim. Work that continues afterwards must have left its own state in the API by then.
pub async fn exclusively<T>(
    server: &Arc<ServerState>,
    activity: Activity,
    requester: &str,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    let random_id = RandomState::new().hash_one(()) as u32;
    let claim = Claim::new(random_id, activity, requester, Timestamp::now());
    hold(server, &claim).await?;

    // A task of its own also releases the claim of a request whose client has gone.
    let (working, ended) = oneshot::channel();
    let holder = tokio::spawn(renew_until(server.clone(), claim, ended));
    let result = work.await;

    drop(working);
    holder.await?;
    result
}

async fn renew_until(server: Arc<ServerState>, claim: Claim, mut ended: oneshot::Receiver<()>) {
    while tokio::time::timeout(RENEW_INTERVAL, &mut ended).await.is_err() {
        if let Err(error) = hold(&server, &claim).await {
            tracing::warn!("cannot renew the claim of {}: {error:#}", claim.activity);
        }
    }

    if let Err(error) = release(&server, claim.id).await {
        tracing::warn!("the claim of {} stays until it expires: {error:#}", claim.activity);
    }
}
