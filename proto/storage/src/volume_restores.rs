//! The messages with which a client restores volumes on a running node.
//!
//! The client uploads each copy, and then repeats [`Action::Install`] while it stops the pods. If the client dies, the
//! pods start again on their old data, and the node deletes the copies after a while.

use crate::volume_moves::{Amount, MovedVolume};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The body of a node's `POST /volumes/restore`. Each request keeps its copies from expiring.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RestoreRequest {
    pub action: Action,
    /// The volumes to replace, by the name of their copy.
    pub volumes: BTreeMap<String, MovedVolume>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Action {
    Inspect,
    /// Keeps pods from starting for a few seconds. If none is running, the copies replace the volumes.
    Install,
}

/// The response. It names volumes by their copies.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RestoreStatus {
    pub spare: Amount,
    /// The copies that are complete.
    pub uploaded: BTreeSet<String>,
    /// Why the last upload failed.
    pub errors: BTreeMap<String, String>,
    /// The volumes that have data on the node.
    pub present: BTreeSet<String>,
    /// The volumes that a pod is using.
    pub in_use: BTreeSet<String>,
}

/// The body of a node's `POST /volumes/replicated`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReplicatedRequest {
    pub action: ReplicatedAction,
    pub volume: MovedVolume,
}

/// An action with a store revision attaches the volume, which fences its writers. Every action can be repeated.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ReplicatedAction {
    /// Responds whether the image exists.
    Find,
    /// Responds with the [`Amount`] of the volume's data.
    Measure,
    /// Creates the image, on a machine that holds a copy of the storage.
    Create,
    /// Copies the volume's data into the node's trash.
    SetAside { revision: u64 },
    /// Replaces the volume's data with an uploaded copy.
    Fill { copy: String, revision: u64 },
}
