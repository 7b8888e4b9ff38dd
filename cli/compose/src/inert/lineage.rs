//! The record that makes a namespace a copy, and the rules that follow from it.
//!
//! It is a ConfigMap of its own, because an earlier release drops unknown fields from a project's record. Editors of
//! the copy can change it, which gives them nothing that they could not deploy themselves.

use super::claims::{Claim, Claims};
use crate::version;
use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use skiff_compose_proto::folders::{COPIES, NODE_VOLUMES, may_hold_data};
use skiff_json::{Value, json};
use skiff_types::meta;
use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

const KEY: &str = "lineage.json";
/// Each costs a deployment some requests.
const ORIGINALS_MAX: usize = 32;
/// Folders of the machine in which programs keep files and sockets of their own.
const SCRATCH_FOLDERS: [&str; 6] = ["/tmp", "/var/tmp", "/var/log", "/run", "/var/run", "/dev/shm"];

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Lineage {
    /// The namespace that was restored, and those of which that is a copy.
    pub originals: BTreeSet<String>,
    /// The Compose projects of the copy, under their present and former names.
    pub projects: BTreeSet<String>,
    /// The former name of the project that has the copy's name.
    pub renamed_project: Option<String>,
    /// It names the copy's folders, so a later copy with the same name gets none of their data.
    pub created_unix_seconds: u64,
    /// The paths of nodes to which the originals write.
    pub folders: BTreeSet<PathBuf>,
    /// All that the originals have been seen to claim. `None` if they have never been seen deployed.
    pub claims: Option<Claims>,
}

impl Lineage {
    /// The name of its ConfigMap.
    pub const NAME: &str = "skiff.copy";

    pub fn read(config_map: &Value) -> anyhow::Result<Lineage> {
        let name = format!("configmap/{} in the namespace {}", Lineage::NAME, meta::namespace(config_map));
        version::check(meta::str_at(config_map, &["data", version::KEY])).context(name.clone())?;

        let damaged = || format!("{name}, which marks a copy, is damaged; delete the copy, and restore it again");
        let lineage: Lineage = skiff_json::from_str(meta::str_at(config_map, &["data", KEY])).with_context(damaged)?;
        anyhow::ensure!(lineage.originals.len() <= ORIGINALS_MAX, damaged());
        Ok(lineage)
    }

    pub fn to_config_map(&self) -> anyhow::Result<Value> {
        let mut data = json!({KEY: skiff_json::to_string(self)?});
        data[version::KEY] = version::CURRENT.to_string().into();
        Ok(json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": Lineage::NAME}, "data": data}))
    }

    pub fn add_claims(&mut self, claims: Option<Claims>) {
        if let Some(claims) = claims {
            self.claims.get_or_insert_default().merge(claims);
        }
    }
}

/// Whether a copy can have its own counterpart of a path of the node.
pub(super) fn can_be_copied(path: &Path) -> bool {
    may_hold_data(path) || SCRATCH_FOLDERS.iter().any(|folder| path.starts_with(folder))
}

/// Where the objects of a copy come from.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Occasion {
    /// From the backup, so every claim is the original's, and nobody has requested that its Jobs run.
    Restore,
    /// From a Compose file or release, which may have other hosts and ports.
    Deploy,
    /// The same, when no original's namespace exists. The copy only keeps its own folders.
    DeployAlone,
}

/// What one command may do in a copy.
#[derive(Clone, Debug)]
pub struct Restraint {
    /// That of the copy.
    pub namespace: String,
    pub lineage: Lineage,
    pub occasion: Occasion,
}

impl Restraint {
    pub fn withholds(&self, claim: &Claim) -> bool {
        match self.occasion {
            Occasion::Restore => true,
            Occasion::Deploy => self.lineage.claims.as_ref().is_none_or(|claims| claims.conflicts_with(claim)),
            Occasion::DeployAlone => false,
        }
    }

    /// The folder of each node that has the copy's folders.
    pub fn root(&self) -> PathBuf {
        Path::new(COPIES).join(&self.namespace).join(self.lineage.created_unix_seconds.to_string())
    }

    /// The copy's counterpart of a path. `None` if that belongs to the machine, or if nothing writes to it.
    pub fn own_path(&self, path: &Path, is_written: bool) -> Option<PathBuf> {
        let has_writer = is_written
            || path.starts_with(COPIES)
            || path.starts_with(NODE_VOLUMES)
            || path.ancestors().any(|above| self.lineage.folders.contains(above));
        if !has_writer || !can_be_copied(path) {
            return None;
        }

        // These paths have the name of a namespace, and that of another copy also has its time.
        let (mut own, below, skipped) = match (path.strip_prefix(COPIES), path.strip_prefix(NODE_VOLUMES)) {
            (Ok(below), _) => (self.root(), below, 2),
            (_, Ok(below)) => (self.root().join("volumes"), below, 1),
            _ => (self.root(), path, 0),
        };
        own.extend(below.components().filter(|part| matches!(part, Component::Normal(_))).skip(skipped));
        Some(own)
    }
}
