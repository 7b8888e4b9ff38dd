//! The entries of a backup archive, and the JSON documents that begin and end it.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use skiff_compose_proto::folders::Folder;
use skiff_routes::backup::Contents;
use std::collections::BTreeMap;

/// The newest version of the archive's layout. A reader rejects a higher one.
pub const FORMAT: u32 = 3;

/// The store's snapshot.
pub const SNAPSHOT: &str = "store.snapshot";
/// The folder of the files that are restored into `server/`: keys and manifests.
pub const SERVER_FILES: &str = "server";
/// The folder of the registry's blobs, which has the same path in `server/`.
pub const BLOBS: &str = "images/blobs/sha256";
/// The folder with the password of each repository, at the repository's path.
pub const PASSWORDS: &str = "passwords";

/// The first entry.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Manifest {
    pub format: u32,
    /// The release that wrote the backup.
    pub version: String,
    pub created: Timestamp,
    /// The server that wrote it.
    pub server: String,
    /// All servers of the cluster.
    pub servers: Vec<String>,
    /// The flags of `skiff server` that the stored objects and the clients depend on, without their dashes.
    pub flags: BTreeMap<String, Vec<String>>,
    pub contents: Contents,
}

impl Manifest {
    /// The oldest format that holds a backup. COMPAT(0.2): those releases read only format 1.
    pub fn format_for(is_incremental: bool, has_replicated_storage: bool) -> u32 {
        match (has_replicated_storage, is_incremental) {
            (true, _) => 3,
            (false, true) => 2,
            (false, false) => 1,
        }
    }

    /// Whether the volumes are in repositories. In other backups, only optional images can be.
    pub fn is_incremental(&self, summary: &Summary) -> bool {
        self.format == Manifest::format_for(true, false) || summary.data().any(|volume| volume.snapshot.is_some())
    }
}

/// The last entry. An archive without it is incomplete.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Summary {
    /// The names in the cluster's registry, whether or not their blobs are included.
    pub images: Vec<String>,
    /// The requested images of which the server lacked some blobs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_images: Vec<String>,
    /// Every `local-path` and replicated volume of the cluster.
    pub volumes: Vec<Volume>,
    /// Every folder of a Compose project. Releases that restore no folders ignore them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub folders: Vec<Volume>,
    /// The other data of the cluster, which no backup can have.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unsupported: Vec<String>,
    /// The backup folder or `s3://` URL that had the repositories.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<String>,
    /// The registry's blobs, if they are in a repository.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image_snapshot: Option<Snapshot>,
    /// Whether the images were included by default, so that the backup succeeds without them.
    #[serde(skip)]
    pub are_images_optional: bool,
    /// Why the images did not reach their repository.
    #[serde(skip)]
    pub image_error: Option<String>,
}

/// A tree in a restic repository.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Snapshot {
    /// The repository's path below `repositories`.
    pub repository: String,
    pub id: String,
    /// What the tree takes on a disk.
    pub bytes: u64,
    pub files: u64,
}

impl Summary {
    /// The volumes and the folders.
    pub fn data(&self) -> impl Iterator<Item = &Volume> {
        self.volumes.iter().chain(&self.folders)
    }

    /// The volumes and the folders to copy.
    pub fn wanted_data(&mut self) -> impl Iterator<Item = &mut Volume> {
        self.volumes.iter_mut().chain(&mut self.folders).filter(|volume| !volume.is_excluded)
    }

    /// Names the volumes and images that were requested and could not be copied.
    pub fn failure(&self) -> Option<String> {
        let describe = |volume: &Volume| match &volume.copy {
            VolumeCopy::Failed(reason) => Some(format!("{volume}: {reason}")),
            _ => None,
        };
        let failed: Vec<_> = self.data().filter_map(describe).collect();

        let images = if self.are_images_optional { &Vec::new() } else { &self.missing_images };
        let lists = [("volumes", &failed), ("images", images)];
        let lists = lists.iter().filter(|(_, names)| !names.is_empty());
        let parts: Vec<_> = lists.map(|(kind, names)| format!("these {kind}: {}", names.join("; "))).collect();
        (!parts.is_empty()).then(|| format!("the backup lacks {}", parts.join("; and ")))
    }
}

/// A `local-path` or replicated volume, or a folder.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Volume {
    /// The PersistentVolume, or the folder's ID.
    pub name: String,
    /// The PVC as `namespace/name`.
    pub claim: Option<String>,
    /// Empty for a replicated volume.
    pub node: String,
    /// Its name in the node's `agent/volumes`, or its image.
    pub directory: String,
    pub copy: VolumeCopy,
    /// The copy, if it is in a repository and not in the archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<Snapshot>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub folder: Option<Folder>,
    /// Its owner has specified that it needs no backup.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_excluded: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum VolumeCopy {
    #[default]
    NotRequested,
    /// As it was at one moment, like the disk after a power failure.
    Consistent,
    /// Its pods were writing, so its files may be from different moments.
    WhileInUse,
    Failed(String),
}

impl Volume {
    pub fn of_folder(folder: Folder) -> Volume {
        let id = folder.id();
        Volume { name: id.clone(), node: folder.node.clone(), directory: id, folder: Some(folder), ..Volume::default() }
    }

    /// The entry that holds the volume's own tar archive.
    pub fn entry(&self) -> String {
        format!("volumes/{}.tar", self.name)
    }

    pub fn is_replicated(&self) -> bool {
        self.node.is_empty()
    }

    pub fn is_included(&self) -> bool {
        matches!(self.copy, VolumeCopy::Consistent | VolumeCopy::WhileInUse)
    }
}

impl std::fmt::Display for Volume {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let folder = self.folder.as_ref().map(ToString::to_string);
        let name = folder.as_ref().or(self.claim.as_ref()).unwrap_or(&self.name);
        if self.is_replicated() {
            write!(f, "{name} on replicated storage")
        } else {
            write!(f, "{name} on node {}", self.node)
        }
    }
}
