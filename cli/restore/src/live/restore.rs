//! The restore of one volume, and the pods that it stops.

use anyhow::{Context as _, bail};
use sha2::{Digest as _, Sha256};
use skiff_backup::{Backup, Volume};
use skiff_client::{Api, Error, kinds};
use skiff_console::units::binary_bytes;
use skiff_json::{Value, json};
use skiff_storage::volume_moves::{Amount, MovedVolume};
use skiff_view::{Key, Pod, View};
use std::sync::Arc;
use std::time::Duration;

/// The time that pods have to exit, beyond their grace period.
pub const EXIT_MARGIN: Duration = Duration::from_secs(60);

pub struct Restore {
    /// Names the upload on the node. A repeated command has the same one, and skips a complete upload.
    pub id: String,
    pub copy: Volume,
    pub volume: MovedVolume,
    pub node: String,
    /// The node that the PersistentVolume names, if that is another one.
    pub lost_node: Option<String>,
    pub replaces_data: bool,
    pub target: Target,
}

pub enum Target {
    Directory,
    /// A directory that takes the place of an image, whose storage is lost.
    DirectoryForImage,
    /// A replicated volume, which the node fills from its upload.
    Image {
        exists: bool,
        /// The data that goes to the node's trash.
        replaced: Amount,
    },
}

impl Restore {
    pub fn new(backup: &Backup, copy: &Volume, volume: MovedVolume, node: &str) -> Restore {
        let hash = Sha256::digest(format!("{} {} {}", backup.manifest.created, copy.name, volume.name));
        let id = hash[..12].iter().map(|byte| format!("{byte:02x}")).collect();
        Restore {
            id,
            copy: copy.clone(),
            volume,
            node: node.into(),
            lost_node: None,
            replaces_data: false,
            target: Target::Directory,
        }
    }

    pub fn is_replicated(&self) -> bool {
        matches!(self.target, Target::Image { .. })
    }

    /// The scheduled, unfinished pods with the claim.
    pub fn pods<'v>(&self, view: &'v View) -> Vec<(&'v Key, &'v Arc<Pod>)> {
        let claim = Key::new(&self.volume.namespace, &self.volume.claim);
        view.pods_with_claim(&claim).filter(|(_, pod)| pod.node.is_some() && !pod.is_finished()).collect()
    }
}

impl std::fmt::Display for Restore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let destination = match (self.is_replicated(), self.copy.is_replicated()) {
            (true, _) => "on replicated storage, through",
            (false, true) => "as a local-path volume on",
            (false, false) => "on",
        };

        write!(f, "restore the data of {} {destination} node {}", self.volume, self.node)?;
        if let Some(snapshot) = &self.copy.snapshot {
            write!(f, ": {} in {}", binary_bytes(snapshot.bytes), skiff_types::plural::count(snapshot.files, "file"))?;
        }

        match &self.lost_node {
            Some(lost) => write!(f, "; its pods on node {lost} are deleted, and the data there is no longer used"),
            None if matches!(self.target, Target::DirectoryForImage) => {
                write!(f, "; its pods are deleted, and its data on replicated storage is no longer used")
            }
            None if self.replaces_data => write!(f, "; its pods restart, and its present data goes to the trash"),
            None => Ok(()),
        }
    }
}

pub fn check_restartable(view: &View, restore: &Restore) -> anyhow::Result<()> {
    match restore.pods(view).iter().find(|(_, pod)| pod.identity.controller().is_none() && !pod.is_deleting()) {
        Some((key, _)) => bail!("the pod {key} has no controller that would start it again; delete it first"),
        None => Ok(()),
    }
}

/// Returns the longest grace period.
pub async fn delete_pods(
    api: &Api,
    view: &View,
    restore: &Restore,
    grace_seconds: Option<u32>,
) -> anyhow::Result<Duration> {
    let mut longest = Duration::ZERO;
    for (key, pod) in restore.pods(view) {
        let options = json!({"preconditions": {"uid": pod.identity.uid}, "gracePeriodSeconds": grace_seconds});
        longest = longest.max(delete_pod(api, key, &options).await?);
    }
    Ok(longest)
}

/// Returns the pod's grace period, which is zero if it is gone or was replaced.
pub async fn delete_pod(api: &Api, key: &Key, options: &Value) -> anyhow::Result<Duration> {
    let path = api.namespaced::<kinds::Pod>(&key.namespace).path(&key.name, &[]);
    let pod: kinds::Pod = match api.delete(&path, options).await {
        Err(Error::NotFound(_) | Error::Conflict(_)) => return Ok(Duration::ZERO),
        deleted => kinds::decode(&deleted.with_context(|| format!("deleting the pod {key}"))?),
    };

    let seconds = pod.metadata.deletion_grace_period_seconds.unwrap_or(0);
    Ok(Duration::from_secs(seconds.clamp(0, u32::MAX.into()).unsigned_abs()))
}
