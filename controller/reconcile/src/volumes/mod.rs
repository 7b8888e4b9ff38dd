//! PersistentVolume controller: binds PVCs to PVs, provisions local volumes on the node of a claim's first pod, and
//! reclaims them.
//!
//! ```text
//!  PVC: find or provision a PV ─► the PV references the PVC ─► the PVC references the PV ─► Bound
//!  PV:  Available ─► Bound ─► Released (PVC deleted) ─► deleted once its node has removed the data, or retained
//! ```
//!
//! Each step is one write, and the next follows from the resulting state. The PV is written first, so two claims never
//! get the same volume.
//!
//! Source of the rules and messages: Kubernetes documentation, "Persistent Volumes" and "Storage Classes".

mod claim;
mod object;
#[cfg(test)]
mod tests;
mod volume;

use crate::action::{Context, Plan};
use crate::{Controller, Reads};
use object::{PROVISIONED_BY, claims, note, volumes};
use skiff_view::claims::{claim_of, volume_name};
use skiff_view::{Change, Key, View};

pub(crate) struct Volumes;

impl Controller for Volumes {
    fn name(&self) -> &'static str {
        "volumes"
    }

    fn reads(&self) -> Reads {
        Reads::Only(&[
            ("", "persistentvolumeclaims"),
            ("", "persistentvolumes"),
            ("storage.k8s.io", "storageclasses"),
            ("", "pods"),
            ("", "nodes"),
        ])
    }

    /// A key names a PVC, or a PV if it has no namespace.
    fn keys(&self, view: &View, change: &Change) -> Vec<Key> {
        let key = &change.key;
        match change.resource.plural.as_str() {
            "persistentvolumeclaims" => {
                let claim = view.persistent_volume_claims.get(key);
                let bound_volume = claim.and_then(|claim| volume_name(claim)).map(|name| Key::new("", name));
                // A deleted PVC no longer names its volume, so search the PVs.
                let volumes = change.gone.then(|| view.persistent_volumes.iter()).into_iter().flatten();
                let previous =
                    volumes.filter(|(_, volume)| claim_of(volume).as_ref() == Some(key)).map(|(key, _)| key.clone());
                [key.clone()].into_iter().chain(bound_volume).chain(previous).collect()
            }
            "persistentvolumes" => {
                let claim = view.persistent_volumes.get(key).and_then(|volume| claim_of(volume));
                let others = claim.is_none().then(|| view.unbound_claims()).into_iter().flatten().cloned();
                [key.clone()].into_iter().chain(claim).chain(others).collect()
            }
            "storageclasses" => view.unbound_claims().cloned().collect(),
            "pods" => {
                let pod = view.pods.get(key);
                let claims = pod.into_iter().flat_map(|pod| &pod.claims);
                let claims: Vec<_> = claims.map(|claim| Key::new(&key.namespace, &**claim)).collect();
                let bound = claims.iter().filter_map(|claim| view.volume_of(claim));
                let newly_used = bound.filter(|bound| volume::is_first_use(view, bound));
                let newly_used = newly_used.filter_map(|bound| Some(Key::new("", bound.metadata.name.as_deref()?)));
                claims.iter().cloned().chain(newly_used).collect()
            }
            // A deleted node can no longer remove volume data.
            _ if change.gone => {
                let volumes = view.persistent_volumes.iter();
                volumes
                    .filter(|(_, volume)| volume.metadata.deletion_timestamp.is_some())
                    .map(|(key, _)| key.clone())
                    .collect()
            }
            _ => Vec::new(),
        }
    }

    fn all(&self, view: &View) -> Vec<Key> {
        let claims = view.persistent_volume_claims.iter().map(|(key, _)| key);
        claims.chain(view.persistent_volumes.iter().map(|(key, _)| key)).cloned().collect()
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        if key.namespace.is_empty() { volume::plan(context, key) } else { claim::plan(context, key) }
            .unwrap_or_default()
    }
}
