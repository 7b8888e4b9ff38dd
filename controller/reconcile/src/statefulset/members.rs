//! A StatefulSet with its pods by ordinal, as the input of one reconciliation.

use crate::parent::{Parent, Workload};
use crate::revisions::Revision;
use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec};
use skiff_view::Pod;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

pub(super) const STATEFUL: Workload = Workload { group: "apps", plural: "statefulsets", kind: "StatefulSet" };

/// The label with the name of a pod's revision.
pub(super) const REVISION: &str = "controller-revision-hash";

/// The ordinal in a pod's name, or None if the name does not belong to this set.
pub(super) fn ordinal(set: &str, pod: &str) -> Option<i32> {
    let digits = pod.strip_prefix(set)?.strip_prefix('-')?;
    let is_number = digits.bytes().all(|byte| byte.is_ascii_digit()) && (digits == "0" || !digits.starts_with('0'));
    digits.parse().ok().filter(|_| is_number)
}

/// A StatefulSet with its pods by ordinal.
pub(super) struct StatefulSetState<'a> {
    pub(super) parent: Parent<'a>,
    pub(super) set: &'a StatefulSet,
    pub(super) spec: &'a StatefulSetSpec,
    /// The desired ordinals.
    pub(super) wanted: Range<i32>,
    pub(super) pods: BTreeMap<i32, Arc<Pod>>,
    /// The revision of pods below the partition.
    pub(super) current: Revision,
    pub(super) updated: Revision,
}

impl<'a> StatefulSetState<'a> {
    pub(super) fn new(
        parent: Parent<'a>,
        set: &'a StatefulSet,
        spec: &'a StatefulSetSpec,
        pods: &[Arc<Pod>],
        current: Revision,
        updated: Revision,
    ) -> Self {
        let start = spec.ordinals.as_ref().and_then(|ordinals| ordinals.start).unwrap_or(0).max(0);
        let wanted = start..start.saturating_add(spec.replicas.unwrap_or(1).max(0));
        let numbered = |pod: &Arc<Pod>| Some((ordinal(parent.name(), &pod.identity.key.name)?, pod.clone()));
        let pods = pods.iter().filter_map(numbered).collect();
        StatefulSetState { parent, set, spec, wanted, pods, current, updated }
    }
}
