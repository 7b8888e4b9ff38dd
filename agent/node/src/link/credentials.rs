//! What the node shows and whom it trusts, kept valid while it runs: its certificate is renewed, the authority exchanged, and a node that was removed joins again.

use super::{Link, lock};
use crate::enrol;
use crate::removed::Step;
use skiff_proto::fleet as pb;
use std::time::{Duration, Instant};

/// A renewal that failed is tried again after this; and it is looked at least so often whether one is due, whatever happens to the clock.
const RENEW_AGAIN: Duration = Duration::from_secs(1);
const RENEW_LOOK: Duration = Duration::from_secs(3600);

impl Link {
    /// Whether this node's certificate is of another authority than the one that issues now.
    fn is_of_another_authority(&self) -> bool {
        let wanted = self.inner.issuer.borrow();
        !wanted.is_empty() && skiff_identity::issuer_hash(&self.inner.own.pair().certificate).as_ref() != Some(&*wanted)
    }

    /// Has this node's certificate made anew at half of its life, and when another authority issues, by whichever server answers. One that has ended already does not
    /// matter: the key counts.
    pub(super) async fn renew(self) {
        let mut issuer = self.inner.issuer.subscribe();
        loop {
            let another = self.is_of_another_authority();
            let due_in = if another { RENEW_AGAIN } else { self.inner.own.pair().renewal_in() };
            tokio::select! {
                () = tokio::time::sleep(due_in.clamp(RENEW_AGAIN, RENEW_LOOK)) => {}
                _ = issuer.changed() => {}
            }
            let another = self.is_of_another_authority();
            if !another && !self.inner.own.pair().renewal_due() {
                continue;
            }
            for addr in self.servers() {
                let (dir, node) = (&self.inner.dir, self.inner.machine.name());
                let renewed = enrol::renew(dir, node, &addr, &self.inner.trust).await;
                match renewed.and_then(|pair| Ok(self.inner.own.replace(pair)?)) {
                    Ok(()) => {
                        tracing::info!("this node's certificate was renewed");
                        if another {
                            self.inner.redial.send_modify(|n| *n += 1);
                        }
                        break;
                    }
                    Err(e) => tracing::warn!("this node's certificate could not be renewed, trying again: {e:#}"),
                }
            }
        }
    }

    /// A server does not know this node.
    pub(super) async fn was_refused(&self, addr: &str, why: &anyhow::Error) {
        let step = lock(&self.inner.refusals).refused(Instant::now());
        match step {
            Step::Nothing => {}
            Step::Tell => tracing::error!("{why:#}"),
            Step::Join(token) => {
                match enrol::join_again(&self.inner.dir, self.inner.machine.name(), addr, &token).await {
                    Ok(()) => {
                        tracing::info!("this node was removed from the cluster, and has joined again with its token")
                    }
                    Err(e) => tracing::error!("{why:#}; joining again with the token: {e:#}"),
                }
            }
        }
    }

    /// Whom this node is to trust, and who issues.
    pub(super) fn hear_authority(&self, welcome: &pb::Welcome) {
        let inner = &self.inner;
        if !welcome.ca.is_empty() && welcome.ca != inner.trust.pem() {
            match enrol::trust(&inner.dir, &inner.trust, &welcome.ca) {
                Ok(()) => tracing::info!(
                    "the cluster's authority is being exchanged: this node trusts what the servers trust"
                ),
                Err(e) => tracing::error!("this node cannot take up whom the servers trust: {e:#}"),
            }
        }
        inner.issuer.send_if_modified(|issuer| {
            let changed = *issuer != welcome.issuer;
            issuer.clone_from(&welcome.issuer);
            changed
        });
    }
}
