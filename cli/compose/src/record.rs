//! The choices of earlier deployments, which the cluster stores so that a project's data stays where it is.
//!
//! Anyone who may edit the project's namespace can write the record, so no file that it names ever leaves this machine.

use crate::origin::Origin;
use serde::{Deserialize, Serialize};
use skiff_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Record {
    /// By the source's path, which is relative to the project's folder if the file gives it so.
    pub binds: BTreeMap<String, Bind>,
    /// The node of each path that a release without records mounted, until a bind mount takes it over.
    pub adopted: BTreeMap<PathBuf, String>,
    /// The PVCs that still await the content of a file or folder.
    pub unfilled: BTreeMap<String, PathBuf>,
    /// The PVCs of anonymous volumes, by service and mount point.
    pub anonymous: BTreeMap<String, BTreeMap<String, String>>,
    /// The mount points that a release without records gave each service. They also hold the files of any `VOLUME`
    /// below them, which a volume of its own would hide.
    pub adopted_mounts: BTreeMap<String, Vec<PathBuf>>,
    /// Whether the namespace is older than the record, so that such a release may have run the project.
    pub may_predate_records: Option<bool>,
    /// The `Id` and the configuration of each image, by its name in the file.
    pub images: BTreeMap<String, Value>,
    /// How often each service was recreated on request.
    pub recreations: BTreeMap<String, u64>,
    /// The class of new PVCs.
    pub storage_class: Option<String>,
    /// Whether Traefik's labels become Ingresses.
    pub has_ingresses: bool,
    /// Where the last deployment came from.
    pub origin: Option<Origin>,
    /// When each bind mount on a node got its present path, by its key in `binds`.
    pub mounted_at: BTreeMap<String, SystemTime>,
    /// The keys of the writable bind mounts that have followed the project to a new folder, because they hold code.
    pub code_folders: BTreeSet<String>,
}

impl Record {
    /// The origin, which for a record without one follows from a relative bind mount.
    pub fn origin(&self) -> Option<Origin> {
        let folder_above = |(key, bind): (&String, &Bind)| {
            let is_below = Path::new(key).is_relative() && bind.source.ends_with(key);
            bind.source.ancestors().nth(Path::new(key).iter().count()).filter(|_| is_below).map(Path::to_owned)
        };
        self.origin
            .clone()
            .or_else(|| Some(Origin { dir: self.binds.iter().find_map(folder_above)?, ..Origin::default() }))
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Bind {
    /// The absolute path when the choice was made.
    pub source: PathBuf,
    pub place: Place,
}

/// Where the files of a bind mount are.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Place {
    /// At the source's path on this node.
    Node(String),
    /// At a path in a PVC, which is empty for its root.
    Volume { claim: String, path: PathBuf },
    /// In a ConfigMap or Secret, which each deployment refreshes.
    Copy,
}

impl Place {
    pub fn is_in(&self, name: &str) -> bool {
        matches!(self, Place::Volume { claim, .. } if claim == name)
    }
}
