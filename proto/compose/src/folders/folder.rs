//! A folder, and the requests with which servers and clients query and restore it on its node.

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::fmt;
use std::path::Path;

/// No PersistentVolume has an underscore in its name.
const ID_PREFIX: &str = "folder_";
const ID_BYTES: usize = 12;

/// A path of a node to which the pods of one namespace write.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Folder {
    pub namespace: String,
    pub node: String,
    /// As the pods name it.
    pub path: String,
    /// Where symbolic links led when a pod mounted it. Empty until the node has reported it.
    pub real_path: String,
}

impl Folder {
    pub fn new(namespace: &str, node: &str, path: &str) -> Folder {
        Folder { namespace: namespace.into(), node: node.into(), path: path.into(), real_path: String::new() }
    }

    /// Names the folder wherever a volume's name or directory would stand.
    pub fn id(&self) -> String {
        let digest = Sha256::digest([&*self.namespace, &self.node, &self.path].join("\0"));
        format!("{ID_PREFIX}{}", hex::encode(&digest[..ID_BYTES]))
    }

    /// Whether `other` is this folder or lies below it, for the same tenant.
    pub fn contains(&self, other: &Folder) -> bool {
        self.namespace == other.namespace && self.node == other.node && Path::new(&other.path).starts_with(&self.path)
    }

    /// Whether a user means this folder by `NAMESPACE:PATH` or its ID.
    pub fn has_name(&self, name: &str) -> bool {
        let folder = Path::new(&self.path);
        let is_same = |(namespace, path): (&str, &str)| namespace == self.namespace && Path::new(path) == folder;
        name == self.id() || name.split_once(':').is_some_and(is_same)
    }
}

/// `NAMESPACE:PATH`, on one line.
impl fmt::Display for Folder {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}:{}", self.namespace, self.path.replace(char::is_control, "?"))
    }
}

pub fn is_id(name: &str) -> bool {
    name.strip_prefix(ID_PREFIX).is_some_and(|digits| hex::decode(digits).is_ok_and(|bytes| bytes.len() == ID_BYTES))
}

/// Whether one path is the other or lies below it.
pub fn overlaps(path: &str, other: &str) -> bool {
    Path::new(path).starts_with(other) || Path::new(other).starts_with(path)
}

/// What a node finds at a folder's path. `POST /folders/states` maps a list of folders to a list of these.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum State {
    /// With its real path.
    Present(String),
    /// It exists, and no backup can have it, for this reason.
    Unsupported(String),
    /// A socket, a pipe or a device.
    NoData,
    /// The node had it, and it is gone.
    Deleted,
    /// This machine has not had it.
    Unknown,
}

/// The body of a node's `POST /volumes/folder`, for a restore.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Request {
    pub folder: Folder,
    pub action: Action,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Action {
    Inspect,
    /// Makes pods wait if the folder has no data.
    Await,
    /// Keeps pods from starting for a few seconds. If none is running, this uploaded copy replaces the folder.
    Install(String),
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Response {
    /// Before any installation.
    pub has_data: bool,
    /// The namespace and the name of each running pod that writes to it.
    pub writers: Vec<(String, String)>,
    /// Where the replaced data is.
    pub set_aside: Option<String>,
    /// Why a restore would fail.
    pub obstacle: Option<String>,
    /// The folders of other namespaces that a restore replaces too.
    pub others_inside: Vec<Folder>,
}
