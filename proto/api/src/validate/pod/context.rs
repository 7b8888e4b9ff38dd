//! Context that the validators of a pod spec share.

use crate::common::check::{Path, indexed};
use skiff_json::Value;
use std::collections::{HashMap, HashSet};

pub(super) const CONTAINER_LISTS: [&str; 3] = ["containers", "initContainers", "ephemeralContainers"];

/// The containers of all three lists, each with its path.
pub(super) fn all_containers<'a>(spec: &'a Value, path: &'a Path) -> impl Iterator<Item = (&'a Value, Path)> {
    CONTAINER_LISTS.into_iter().flat_map(move |key| indexed(spec, key, path))
}

/// Pod-wide information needed to validate its parts.
pub(crate) struct Context<'a> {
    pub spec: &'a Value,
    /// Name of the pod; empty in a template.
    pub name: &'a str,
    /// `terminationGracePeriodSeconds`.
    pub grace_seconds: i64,
    /// Names of valid volumes, and whether each can be a block device.
    pub volumes: HashMap<String, bool>,
    /// Names of the pod's `resourceClaims`.
    pub claims: HashSet<&'a str>,
}
