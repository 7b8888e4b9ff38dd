//! The routes for the cluster's images, besides the registry's API.
//!
//! Blobs travel through `/v2`. That API cannot list sizes, resolve the cluster's own host names, or publish several
//! names with the checks of an import. The rights are the registry's: verbs on [`RESOURCE`] for each repository.

use crate::{Right, Route, Stream};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

pub const RESOURCE: &str = "images";

/// Returns the images that the requester may `get`.
pub static LIST: Route<(), Vec<ImageRecord>> = Route::get("/skiff/admin/images").needs(Right::PerQuery);
/// Resolves a name as a node does. It needs `get`.
pub static FIND: Route<Lookup, Option<Found>> = Route::query("/skiff/admin/images/find").needs(Right::PerQuery);
/// Returns the blobs to upload, and mounts the others from repositories that the requester may read. It needs `create`.
pub static PLAN: Route<Offer, Plan> = Route::post_up_to("/skiff/admin/images/plan", 2 << 20).needs(Right::PerQuery);
/// Names manifests whose blobs this server has in the names' repositories. It needs `create`.
pub static PUBLISH: Route<Vec<Naming>, Vec<ImageRecord>> =
    Route::post("/skiff/admin/images/publish").needs(Right::PerQuery);
/// Removes one name. It needs `delete`.
pub static REMOVE: Route<String, ImageRecord> = Route::post("/skiff/admin/images/remove").needs(Right::PerQuery);
/// Responds with one [`PullEvent`] per line. It needs `create` in the whole cluster, because the server uses its own
/// network and credentials.
pub static PULL: Route<Pull, Stream> = Route::post("/skiff/admin/images/pull").needs(Right::PerQuery);
/// Copies an image from its registry for one namespace, and responds like [`PULL`]. It needs `create` on pods and on
/// images there.
pub static COPY: Route<CopyRequest, Stream> = Route::post("/skiff/admin/images/copy").needs(Right::PerQuery);
/// Returns the settings of those images that a namespace's pods would get from the cluster, by reference. It needs
/// `create` on pods there, because such a pod can report the same.
pub static INSPECT: Route<Inspect, BTreeMap<String, Inspected>> =
    Route::post("/skiff/admin/images/inspect").needs(Right::PerQuery);

/// Returns the images of each server that no other running server has.
pub static UNCOPIED: Route<(), ByServer> = Route::get("/skiff/admin/uncopied-images").lenient();

/// The names of images, by the name of a server.
pub type ByServer = BTreeMap<String, BTreeSet<String>>;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageRecord {
    /// The full name.
    pub reference: String,
    /// The image's ID, which is the digest of its configuration.
    pub digest: String,
    /// The digest of the manifest or index.
    pub manifest: String,
    /// Of all blobs, in bytes.
    pub size: u64,
    /// As its builder wrote it.
    pub created: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Lookup {
    pub reference: String,
    /// Empty for all platforms.
    pub architecture: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Found {
    /// The path below `/v2/`.
    pub repository: String,
    pub manifest: String,
    /// With the manifest.
    pub blobs: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Offer {
    pub reference: String,
    /// The size in bytes by digest.
    pub blobs: BTreeMap<String, u64>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Plan {
    /// The path below `/v2/`.
    pub repository: String,
    pub missing: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Naming {
    pub reference: String,
    pub manifest: String,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Pull {
    pub reference: String,
    /// Docker's `config.json` with the registry's password, or empty.
    pub docker_config: String,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum PullEvent {
    /// It counts only the layers that the server lacked.
    Progress {
        layers: u64,
        layers_total: u64,
        bytes: u64,
        bytes_total: u64,
    },
    Pulled(ImageRecord),
    Failed(String),
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CopyRequest {
    pub namespace: String,
    pub pull: Pull,
}

/// A server's request to a node for [`COPY`]. The response is an OCI archive.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Download {
    pub namespace: String,
    pub reference: String,
    /// With one login each.
    pub docker_configs: Vec<String>,
    pub architectures: BTreeSet<String>,
    /// The blobs that the archive omits.
    pub held: BTreeSet<String>,
}

impl Download {
    /// The response header that is `false` if no login was used.
    pub const IS_PRIVATE: &str = "skiff-private";
    /// The response header with the size of the blobs.
    pub const BYTES: &str = "skiff-bytes";
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Inspect {
    pub namespace: String,
    pub references: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Inspected {
    /// The digest to pin it to.
    pub digest: String,
    /// The `Id`, and the fields of its configuration that Compose needs.
    pub settings: skiff_json::Value,
}
