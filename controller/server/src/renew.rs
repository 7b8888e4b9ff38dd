//! Renews the server's certificate at half its lifetime, with the same key and the local CA. Open connections,
//! including store peers, are unaffected; new ones use the new certificate.
//!
//! A step of the clock also renews it, because it was issued at startup, when the clock may have been wrong.

use super::ServerState;
use skiff_daemon::clock::ClockSteps;
use skiff_identity::Subject;
use std::sync::Arc;
use std::time::Duration;

/// Maximum interval between checks.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(3600);
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs for the life of the process. `subject` is the certificate's subject.
pub async fn run(shared: Arc<ServerState>, subject: Subject) {
    let mut clock = ClockSteps::subscribe();
    loop {
        let wait = shared.own.pair().renewal_in().clamp(MIN_CHECK_INTERVAL, MAX_CHECK_INTERVAL);
        let has_stepped = tokio::time::timeout(wait, clock.stepped()).await.is_ok();

        let _turn = shared.authority.lock();
        if !has_stepped && !shared.own.pair().renewal_due() {
            continue;
        }
        match renew(&shared, &subject) {
            Ok(()) => tracing::info!("this server's certificate was renewed"),
            Err(e) => tracing::error!("could not renew this server's certificate, retrying: {e:#}"),
        }
        if let Err(e) = super::write_admin_kubeconfig(&shared) {
            tracing::error!("the administrator's kubeconfig could not be renewed: {e:#}");
        }
    }
}

/// The caller must hold the [lock](super::authority::ClusterCa::lock). The store's certificate is replaced first,
/// because the API's determines whether renewal is due.
pub fn renew(shared: &ServerState, subject: &Subject) -> anyhow::Result<()> {
    let pair = shared.authority.ca().issue_for(subject, &shared.own.pair().key)?;
    shared.peer_tls.replace(&super::peer_pem(&shared.authority.bundle(), pair.clone()))?;
    Ok(shared.own.replace(pair)?)
}
