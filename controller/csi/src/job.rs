//! The `Job` type of the CSI controllers: the next driver call or API write for one storage object, unrelated to batch
//! Jobs.

use skiff_csi::calls::DriverError;
use skiff_csi::convert::StringMap;
use skiff_csi::csi;
use skiff_json::{Value, json};
use skiff_types::quantity::{Format, Quantity};
use skiff_view::{Identity, Key};
use std::sync::Arc;

/// One action. At most one job runs per object.
pub struct Job {
    pub about: Arc<Identity>,
    /// The reason of the failure event.
    pub reason: &'static str,
    pub work: Work,
}

pub enum Work {
    Write(Write),
    /// It is blocked, for this reason.
    Stuck(String),
    /// A driver call, and a function from its response to writes.
    Call(Box<Call>, Continuation),
}

pub type Continuation = Box<dyn FnOnce(Result<&DriverResponse, &DriverError>) -> Vec<Write> + Send>;

pub struct Call {
    pub driver: String,
    /// Candidate nodes. The first one where the driver responds is used.
    pub nodes: Vec<String>,
    pub secret: Option<Key>,
    pub request: Request,
}

/// A driver request, without its secrets.
#[derive(Debug)]
pub enum Request {
    Create(csi::CreateVolumeRequest),
    Delete(csi::DeleteVolumeRequest),
    Attach(csi::ControllerPublishVolumeRequest),
    Detach(csi::ControllerUnpublishVolumeRequest),
    Expand(csi::ControllerExpandVolumeRequest),
    Snapshot(csi::CreateSnapshotRequest),
    DeleteSnapshot(csi::DeleteSnapshotRequest),
}

/// A driver response. Each request type fills one field.
#[derive(Default)]
pub struct DriverResponse {
    pub volume: csi::Volume,
    pub publish_context: StringMap,
    pub expanded: csi::ControllerExpandVolumeResponse,
    pub snapshot: csi::Snapshot,
}

pub enum Write {
    Create(Value),
    /// A merge patch, conditional on the observed resourceVersion.
    Change(Arc<Identity>, Value),
    /// An unconditional merge patch of the status.
    Status(Arc<Identity>, Value),
    Delete(Arc<Identity>),
    /// A Normal event for the job's object: reason and message.
    Event(&'static str, String),
}

impl Work {
    pub fn about(self, about: &Arc<Identity>, reason: &'static str) -> Job {
        Job { about: about.clone(), reason, work: self }
    }
}

impl Call {
    pub fn then(
        self,
        continuation: impl FnOnce(Result<&DriverResponse, &DriverError>) -> Vec<Write> + Send + 'static,
    ) -> Work {
        Work::Call(Box::new(self), Box::new(continuation))
    }
}

pub fn has_finalizer(object: &Identity, finalizer: &str) -> bool {
    object.finalizers.iter().any(|name| name == finalizer)
}

/// Adds a finalizer, with the annotations needed to remove it later.
pub fn add_finalizer(object: &Arc<Identity>, finalizer: &str, annotations: Value) -> Write {
    let finalizers = [&object.finalizers[..], &[finalizer.to_owned()]].concat();
    Write::Change(object.clone(), json!({"metadata": {"finalizers": finalizers, "annotations": annotations}}))
}

pub fn remove_finalizer(object: &Arc<Identity>, finalizer: &str) -> Write {
    let others: Vec<_> = object.finalizers.iter().filter(|name| *name != finalizer).collect();
    Write::Change(object.clone(), json!({"metadata": {"finalizers": others}}))
}

/// Bytes as a quantity.
pub fn size(bytes: i64) -> String {
    Quantity::from_units(bytes, Format::Binary).to_string()
}
