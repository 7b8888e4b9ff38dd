//! The cluster CA on this server: its trust bundle, its issuing key, and CA rotation.
//!
//! ```text
//!   the step in the store (plan)  ->  every server applies it (this file): files, trust, its certificate, its report
//!   welcome, heartbeats           ->  every agent does the same
//!   an administrator's command    ->  the next step, once all have reported this one (rotation)
//! ```
//!
//! The files are written first and suffice for startup: `ca.crt` has the trusted certificates, and `ca.key` the issuing
//! key, which identifies the issuer among them. A server that crashes during a step therefore resumes it.

mod rotation;

pub use rotation::RotationHandler;

use crate::ServerState;
use crate::credentials::renew;
use crate::state::ca_rotation::Rotation;
use crate::state::features::Credentials;
pub use crate::state::issuer::{ClusterCa, STEP};
use crate::state::issuer::{REPORTS, is_issuer, state_after_step};
use crate::state::{peer_pem, write_admin_kubeconfig};
use anyhow::Context as _;
use skiff_apiserver::ObjectStore;
use skiff_daemon::tasks::TaskResult;
use skiff_store::{KeyRange, Op, RangeRequest, Txn};
use std::sync::Arc;
use std::time::Duration;

/// Polling interval for the rotation step, which is a local in-memory read.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Reads a store key from this member's local state.
async fn read(store: &ObjectStore, key: &str) -> anyhow::Result<Option<bytes::Bytes>> {
    let request = RangeRequest { range: KeyRange::key(key.to_owned()), serializable: true, ..Default::default() };
    Ok(store.range(request).await?.kvs.into_iter().next().map(|kv| kv.value.clone()))
}

/// Applies the cluster's current rotation step, for the life of the process.
pub async fn follow(server: Arc<Credentials>) -> TaskResult {
    let mut synced = None;
    loop {
        let inputs = Some(Inputs::read(&server).await?);
        if inputs != synced {
            sync_once(&server).await.context("applying the CA rotation step")?;
            synced = inputs;
        }
        skiff_daemon::polling::next_round(POLL_INTERVAL).await;
    }
}

/// All that a sync depends on. Comparing it is much cheaper than parsing the certificates.
#[derive(PartialEq)]
struct Inputs {
    step: Option<bytes::Bytes>,
    report: Option<bytes::Bytes>,
    bundle: String,
    issuer: String,
    certificate: String,
}

impl Inputs {
    async fn read(server: &ServerState) -> anyhow::Result<Inputs> {
        let step = read(&server.objects, STEP).await?;
        let report = read(&server.objects, &report_key(server)).await?;

        let bundle = server.cluster_ca.bundle();
        let issuer = server.cluster_ca.ca().certificate().to_string();
        Ok(Inputs { step, report, bundle, issuer, certificate: server.own.pair().certificate })
    }
}

fn report_key(server: &ServerState) -> String {
    format!("{REPORTS}{:x}", server.store.id())
}

async fn sync_once(server: &Credentials) -> anyhow::Result<()> {
    let step = read(&server.objects, STEP).await?.map(|json| skiff_json::from_slice::<Rotation>(&json)).transpose()?;
    ensure_step(server, step.as_ref())?;
    report(server).await
}

/// Applies the step if needed, and reissues this server's certificate if its issuer has changed.
fn ensure_step(server: &Credentials, step: Option<&Rotation>) -> anyhow::Result<()> {
    let cluster_ca = &server.cluster_ca;
    let _guard = cluster_ca.lock();

    if let Some(rotation) = step
        && (rotation.bundle() != cluster_ca.bundle() || !is_issuer(&cluster_ca.ca(), rotation))
    {
        cluster_ca.apply_step(server, rotation)?;
        write_admin_kubeconfig(server)?;
    }

    if skiff_identity::issuer_hash(&server.own.pair().certificate) != cluster_ca.ca().hash().ok() {
        renew::renew(server)?;
        write_admin_kubeconfig(server)?;
    }

    Ok(())
}

/// Records this server's rotation state in the store, after it has taken effect.
async fn report(server: &ServerState) -> anyhow::Result<()> {
    let fingerprint = skiff_identity::trust_fingerprint(&server.cluster_ca.bundle(), &server.own.pair().certificate);
    let key = report_key(server);
    if read(&server.objects, &key).await?.as_deref() != Some(fingerprint.as_bytes()) {
        // A joining server would not learn the outcome of a write that reaches it inside a snapshot.
        server.store.barrier().await?;
        server.store.txn(Txn::of(Op::put(key, fingerprint))).await?;
    }
    Ok(())
}

impl ClusterCa {
    /// Applies a rotation step: the files first, then the trust bundle, then the issuing key.
    fn apply_step(&self, server: &Credentials, rotation: &Rotation) -> anyhow::Result<()> {
        let (pair, ca) = state_after_step(rotation, server.files.ca()?.key)?;
        let bundle = pair.certificate.clone();
        let ca = ca.with_leaf_life(self.leaf_life);
        server.files.replace_ca(&pair)?;
        self.trust.replace(&bundle)?;
        server.peer_tls.replace(&peer_pem(&bundle, server.own.pair()))?;
        *self.issuing.write() = Arc::new(ca);
        self.bundle.send_replace(bundle);
        tracing::info!(step = rotation.step.as_str(), "this server has applied a CA rotation step");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::ca_rotation::Step;
    use skiff_identity::Subject;
    use skiff_identity::{Ca, CertPair};

    /// Rotation works when an operator's `ca.crt` has surrounding text or additional CAs.
    #[test]
    fn rotation_tolerates_extra_text_in_ca_file() {
        let cluster_ca = Ca::generate().unwrap();
        let other = Ca::generate().unwrap();
        let ca_pem = cluster_ca.certificate();
        let key = &cluster_ca.pair().key;

        for text in [
            ca_pem.to_owned(),
            format!("\nIssued for the cluster by its operator\n\n{ca_pem}\n\n"),
            format!("{ca_pem}{}", other.certificate()),
            format!("{}\n{ca_pem}", other.certificate()),
        ] {
            let loaded_ca = Ca::load(CertPair { certificate: text.clone(), key: key.clone() }).unwrap();
            let started = rotation::begin(loaded_ca.certificate()).unwrap();
            let server = Subject::Server { name: "s1".into(), names: Vec::new(), addresses: Vec::new() };
            let mut step = started.clone();
            let mut key = key.clone();

            for next in [Some(Step::Issue), Some(Step::Finish), None] {
                let (pair, ca) = state_after_step(&step, key).unwrap();
                let leaf = ca.issue(&server).unwrap().certificate;
                assert_eq!(
                    skiff_identity::trust_fingerprint(&pair.certificate, &leaf),
                    step.stance(),
                    "{:?} of {text}",
                    step.step
                );
                key = pair.key;
                if let Some(next) = next {
                    step = step.next(next).unwrap();
                }
            }

            // An older version started the rotation with the entire file.
            if loaded_ca.hash().ok() == skiff_identity::hash(&text).ok() {
                let started = Rotation { old: text.clone(), ..started };
                let (pair, ca) = state_after_step(&started, cluster_ca.pair().key.clone()).unwrap();
                let leaf = ca.issue(&server).unwrap().certificate;
                assert_eq!(skiff_identity::trust_fingerprint(&pair.certificate, &leaf), started.stance(), "{text}");
            }
        }
    }

    #[test]
    fn rejects_step_with_key_of_another_ca() {
        let cluster_ca = Ca::generate().unwrap();
        let other = Ca::generate().unwrap();
        let started = rotation::begin(cluster_ca.certificate()).unwrap();

        assert!(state_after_step(&started, other.pair().key.clone()).is_err(), "the key belongs to no trusted CA");
        let new_key = started.new_key.clone().unwrap();
        assert!(state_after_step(&started, new_key).is_err(), "the key belongs to the CA that does not issue yet");
    }
}
