//! `JobState`: a Job and its pods, as the input of one reconciliation.

use crate::parent::Parent;
use k8s_openapi::api::batch::v1::{Job, JobSpec, JobStatus};
use skiff_view::Pod;
use std::sync::Arc;

/// The finalizer that retains a pod until it is counted.
pub(super) const TRACKING: &str = "batch.kubernetes.io/job-tracking";

/// The label and annotation with a pod's completion index.
pub(super) const INDEX: &str = "batch.kubernetes.io/job-completion-index";

/// A Job with its pods.
pub(super) struct JobState<'a> {
    pub(super) parent: Parent<'a>,
    pub(super) job: &'a Job,
    pub(super) spec: &'a JobSpec,
    /// The stored status.
    pub(super) status: JobStatus,
    pub(super) pods: Vec<Arc<Pod>>,
}

/// The completion index of a pod of an Indexed Job.
pub(super) fn index_of(pod: &Pod) -> Option<i32> {
    pod.labels.get(INDEX)?.parse().ok()
}
