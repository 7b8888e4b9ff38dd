//! The cluster CA as one server holds it, with its trust bundle during a rotation.

use super::ca_rotation::Rotation;
use crate::ServerFiles;
use parking_lot::{Mutex, MutexGuard, RwLock};
use skiff_identity::{Ca, CertPair, Trust};
use std::sync::Arc;
use tokio::sync::watch;

/// The store key of the rotation step. It is outside the API's objects, so permission to read Secrets does not expose
/// it, and it is encrypted at rest because it contains a key.
pub const STEP: &str = "/skiff/authority/step";

/// The key prefix of each server's rotation report.
pub(crate) const REPORTS: &str = "/skiff/authority/servers/";

/// This server's current CA state.
pub struct ClusterCa {
    pub(crate) trust: Trust,
    pub(crate) issuing: RwLock<Arc<Ca>>,
    pub(crate) leaf_life: jiff::SignedDuration,
    pub(crate) bundle: watch::Sender<String>,
    pub(crate) changing: Mutex<()>,
}

impl ClusterCa {
    pub fn load(files: &ServerFiles, leaf_life: jiff::SignedDuration) -> anyhow::Result<ClusterCa> {
        let pair = files.ca()?;
        let trust = Trust::new(&pair.certificate)?;
        let bundle = watch::Sender::new(pair.certificate.clone());
        let issuing = RwLock::new(Arc::new(Ca::load(pair)?.with_leaf_life(leaf_life)));
        Ok(ClusterCa { trust, issuing, leaf_life, bundle, changing: Mutex::default() })
    }

    /// Returns the current issuing CA.
    pub fn ca(&self) -> Arc<Ca> {
        self.issuing.read().clone()
    }

    /// Returns this server's trusted CAs.
    pub fn trust(&self) -> &Trust {
        &self.trust
    }

    /// Returns all trusted CA certificates as PEM.
    pub fn bundle(&self) -> String {
        self.bundle.borrow().clone()
    }

    /// Subscribes to the trust bundle.
    pub fn bundles(&self) -> watch::Receiver<String> {
        self.bundle.subscribe()
    }

    /// Locks changes to this server's trust and certificate. A renewal during a rotation step would otherwise restore
    /// what the step has just replaced.
    pub fn lock(&self) -> MutexGuard<'_, ()> {
        self.changing.lock()
    }
}

/// Returns the CA files and the issuer after a step. `current_key` is the key that the server has now.
pub(crate) fn state_after_step(rotation: &Rotation, current_key: String) -> anyhow::Result<(CertPair, Ca)> {
    let pair =
        CertPair { certificate: rotation.bundle(), key: rotation.issuing_key().map_or(current_key, str::to_owned) };
    let ca = Ca::load(pair.clone())?;
    anyhow::ensure!(
        is_issuer(&ca, rotation),
        "ca.key on this server is not the key of the CA that issues at the step {:?}",
        rotation.step.as_str()
    );
    Ok((pair, ca))
}

/// Whether a CA is the issuer at this step. Text around the certificate is ignored.
pub(crate) fn is_issuer(ca: &Ca, rotation: &Rotation) -> bool {
    ca.hash().is_ok_and(|hash| skiff_identity::hash(&rotation.issuer()).is_ok_and(|issuer| issuer == hash))
}
