//! Maintains the node's credentials: certificate renewal, CA rotation, and rejoining after removal.

use super::Link;
use crate::membership::enrol;
use crate::membership::removed::RemovalAction;
use anyhow::Context as _;
use skiff_daemon::tasks::{self, TaskResult};
use skiff_proto::fleet as pb;
use std::time::{Duration, Instant};

/// Retry delay for a failed renewal, and the maximum interval between checks.
const RENEW_RETRY_DELAY: Duration = Duration::from_secs(1);
const RENEW_CHECK_INTERVAL: Duration = Duration::from_secs(3600);

impl Link {
    /// Whether this node's certificate was issued by a CA other than the current issuer.
    fn has_outdated_issuer(&self) -> bool {
        let current_issuer = self.inner.issuer.borrow();
        !current_issuer.is_empty()
            && skiff_identity::issuer_hash(&self.inner.own.pair().certificate).as_ref() != Some(&*current_issuer)
    }

    /// Renews the certificate through any server at half its lifetime, or when the issuing CA changes. An expired
    /// certificate can be renewed too, because the key is the identity.
    pub async fn renew(self) -> TaskResult {
        let mut issuer = self.inner.issuer.subscribe();
        let mut clock = skiff_daemon::clock::ClockSteps::subscribe();
        loop {
            let is_issuer_outdated = self.has_outdated_issuer();
            let due_in = if is_issuer_outdated { RENEW_RETRY_DELAY } else { self.inner.own.pair().renewal_in() };
            tokio::select! {
                () = tokio::time::sleep(due_in.clamp(RENEW_RETRY_DELAY, RENEW_CHECK_INTERVAL)) => {}
                _ = issuer.changed() => {}
                _ = clock.stepped() => {}
            }
            let is_issuer_outdated = self.has_outdated_issuer();
            if !is_issuer_outdated && !self.inner.own.pair().renewal_due() {
                tasks::report_success();
                continue;
            }

            let renewed = self.renew_at_any_server().await.context("could not renew this node's certificate");
            if tasks::report(renewed).is_some() {
                tracing::info!("this node's certificate was renewed");
                if is_issuer_outdated {
                    self.inner.redial.send_modify(|generation| *generation += 1);
                }
            }
        }
    }

    async fn renew_at_any_server(&self) -> anyhow::Result<()> {
        let mut errors = Vec::new();
        for addr in self.servers() {
            let renewed = enrol::renew(&self.inner.dir, self.inner.machine.name(), &addr, &self.inner.trust).await;
            let Err(error) = renewed.and_then(|pair| Ok(self.inner.own.replace(pair)?)) else { return Ok(()) };

            crate::metrics::CLIENT_RENEW_ERRORS.add(&[], 1);
            errors.push(format!("{error:#}"));
        }
        anyhow::bail!(errors.join("; "))
    }

    /// Handles a server's rejection of this node as unknown.
    pub(super) async fn handle_rejection(&self, addr: &str, error: &anyhow::Error) {
        let action = self.inner.rejections.lock().rejected(Instant::now());
        match action {
            RemovalAction::Nothing => {}
            RemovalAction::Report => {
                // The runner omits a line that closely follows another, and this one is not repeated.
                tracing::error!("{error:#}");
                tasks::report_error(&"the servers do not accept this node; see its log");
            }
            RemovalAction::Join(token) => {
                let machine = &self.inner.machine;
                match enrol::rejoin(&self.inner.dir, machine.name(), machine.taints(), addr, &token).await {
                    Ok(()) => {
                        tracing::info!("this node was removed from the cluster, and has joined again with its token")
                    }
                    Err(join_error) => tracing::error!("{error:#}; joining again with the token: {join_error:#}"),
                }
            }
        }
    }

    /// Updates the trusted CAs and the current issuer.
    pub(super) fn update_trust(&self, welcome: &pb::Welcome) {
        let inner = &self.inner;
        if !welcome.ca.is_empty() && welcome.ca != inner.trust.pem() {
            match enrol::trust(&inner.dir, &inner.trust, &welcome.ca) {
                Ok(()) => tracing::info!("CA rotation in progress: updated this node's trusted CAs"),
                Err(error) => tracing::error!("could not update this node's trusted CAs: {error:#}"),
            }
        }
        inner.issuer.send_if_modified(|issuer| {
            let has_changed = *issuer != welcome.issuer;
            issuer.clone_from(&welcome.issuer);
            has_changed
        });
    }
}
