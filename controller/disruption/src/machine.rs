//! What the quorum and the storage lose with a machine.

use crate::question::{Disruption, Question};
use k8s_openapi::api::core::v1::PersistentVolume;
use skiff_base::quorum::{self, Absence, Quorum};
use skiff_failover::fencing::only_node;
use skiff_storage::local_volumes::{LocalVolume, hostname_of};
use skiff_storage::status::MachineState;
use skiff_view::{Key, View};
use std::sync::Arc;

/// Replicated volumes need this many copies and monitors to spare one.
const REDUNDANT: usize = 3;

#[derive(Clone, Debug, PartialEq)]
pub enum StorageCost {
    /// The replicated volumes lose one of their copies for good.
    LosesCopy,
    /// They stop, because a copy or a monitor is already missing.
    Stops,
    /// The storage's own objection.
    Objects(String),
}

pub(crate) fn quorum(question: &Question<'_>) -> Quorum {
    match question.disruption {
        Disruption::Drain | Disruption::Rebalance | Disruption::VolumeMove => Quorum::Kept,
        Disruption::Removal => quorum::without(question.voters, question.node, Absence::Leaves),
        Disruption::Reboot | Disruption::Loss => quorum::without(question.voters, question.node, Absence::Stops),
    }
}

pub(crate) fn storage(question: &Question<'_>) -> Option<StorageCost> {
    if let Some(objection) = question.storage_objection {
        return Some(StorageCost::Objects(objection.into()));
    }

    let status = question.storage?;
    let machine = status.machines.iter().find(|machine| machine.node == question.node)?;
    if question.disruption == Disruption::Removal {
        return Some(StorageCost::LosesCopy);
    }

    let monitors = status.machines.iter().filter(|machine| machine.monitor == Some(true)).count();
    let is_needed = status.copies < REDUNDANT || machine.monitor == Some(true) && monitors < REDUNDANT;
    (is_needed && machine.state != MachineState::Down).then_some(StorageCost::Stops)
}

pub(crate) fn only_copies(view: &View, node: &str) -> Vec<Arc<PersistentVolume>> {
    let hostname = view.nodes.get(&Key::new("", node)).and_then(|node| hostname_of(node)).unwrap_or(node);

    let volumes = view.persistent_volumes.values().filter(|volume| {
        let home = LocalVolume::of(volume).map(|local| local.node).or_else(|| only_node(volume));
        volume.metadata.deletion_timestamp.is_none() && home.is_some_and(|home| home == node || home == hostname)
    });
    volumes.cloned().collect()
}
