//! Scheduler equivalence classes (pods with identical constraints) and per-controller pod counts for spreading.

use crate::class::PodClass;
use crate::ids::{ClassId, IdMap, IdSet, NodeId, OwnerId};
use crate::links::Links;
use std::sync::Arc;

/// A set of pods that are equivalent for scheduling.
#[derive(Debug)]
pub struct Class {
    pub id: ClassId,
    pub facts: Arc<PodClass>,
    pub owner: Option<OwnerId>,
    /// The number of pods, pending or placed.
    pub members: u32,
    /// The nodes that have its pods.
    pub on: IdSet<NodeId>,
    pub links: Links,
}

/// A controller whose pods should be spread across nodes.
#[derive(Debug)]
pub struct Owner {
    pub uid: Box<str>,
    /// The number of its classes.
    pub classes: u32,
    /// Pods by node.
    pub pods: IdMap<NodeId, u32>,
}
