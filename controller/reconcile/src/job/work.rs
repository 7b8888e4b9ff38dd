//! A Job with its pods, as the input of one reconciliation.

use crate::parent::Parent;
use k8s_openapi::api::batch::v1::{Job, JobSpec, JobStatus};
use skiff_view::Pod;
use std::sync::Arc;

/// Holds a pod until it has been counted.
pub(super) const TRACKING: &str = "batch.kubernetes.io/job-tracking";

/// On a pod of an Indexed Job, its index.
pub(super) const INDEX: &str = "batch.kubernetes.io/job-completion-index";

/// A Job with its pods.
pub(super) struct Work<'a> {
    pub(super) parent: Parent<'a>,
    pub(super) job: &'a Job,
    pub(super) spec: &'a JobSpec,
    /// As it stands.
    pub(super) status: JobStatus,
    pub(super) pods: Vec<Arc<Pod>>,
}

/// The index of a pod, where it is of an Indexed Job.
pub(super) fn index_of(pod: &Pod) -> Option<i32> {
    pod.labels.get(INDEX)?.parse().ok()
}
