//! The cluster CA as one server holds it, with its trust bundle during a rotation.

use super::super::Files;
use super::plan::Rotation;
use skiff_identity::{Ca, Pair, Trust};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use tokio::sync::watch;

/// Where the step is kept in the store; outside the API's objects, so that no right to read Secrets reaches it. It holds a key, so it lies sealed.
pub const STEP: &str = "/skiff/authority/step";

/// Below it, what each server reports: where it stands.
pub(super) const REPORTS: &str = "/skiff/authority/servers/";

/// The authority as it stands on this server.
pub struct Authority {
    pub(super) trust: Trust,
    pub(super) issuing: RwLock<Arc<Ca>>,
    pub(super) leaf_life: jiff::SignedDuration,
    pub(super) bundle: watch::Sender<String>,
    pub(super) changing: Mutex<()>,
}

impl Authority {
    pub fn load(files: &Files, leaf_life: jiff::SignedDuration) -> anyhow::Result<Authority> {
        let pair = files.ca()?;
        let (trust, bundle) = (Trust::new(&pair.certificate)?, watch::Sender::new(pair.certificate.clone()));
        let issuing = RwLock::new(Arc::new(Ca::load(pair)?.with_leaf_life(leaf_life)));
        Ok(Authority { trust, issuing, leaf_life, bundle, changing: Mutex::default() })
    }

    /// Who issues now.
    pub fn ca(&self) -> Arc<Ca> {
        self.issuing.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Whom this server trusts.
    pub fn trust(&self) -> &Trust {
        &self.trust
    }

    /// The certificates of all that are trusted, PEM.
    pub fn bundle(&self) -> String {
        self.bundle.borrow().clone()
    }

    /// The same, and each change of it.
    pub fn bundles(&self) -> watch::Receiver<String> {
        self.bundle.subscribe()
    }

    /// Held by whoever changes what this server trusts or shows, from the first part to the last: a renewal in the midst of a step would put back what the
    /// step has just replaced.
    pub fn turn(&self) -> MutexGuard<'_, ()> {
        self.changing.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What a server holds that has taken up a step, and by what it issues then. `kept`: the key that it has.
pub(super) fn held(rotation: &Rotation, kept: String) -> anyhow::Result<(Pair, Ca)> {
    let pair = Pair { certificate: rotation.bundle(), key: rotation.issuing_key().map_or(kept, str::to_owned) };
    let ca = Ca::load(pair.clone())?;
    anyhow::ensure!(
        is_issuer(&ca, rotation),
        "ca.key on this server is not the key of the authority that issues at the step {:?}",
        rotation.step.word()
    );
    Ok((pair, ca))
}

/// Whether an authority is the one that issues at this step. The text around a certificate does not matter.
pub(super) fn is_issuer(ca: &Ca, rotation: &Rotation) -> bool {
    ca.hash().is_ok_and(|hash| skiff_identity::hash(&rotation.issuer()).is_ok_and(|issuer| issuer == hash))
}
