//! The next thing to do about one object, as a value.

use serde_json::{Value, json};
use skiff_api::quantity::{Format, Quantity};
use skiff_csi::calls::Failure;
use skiff_csi::csi;
use skiff_csi::terms::Texts;
use skiff_view::{Identity, Key};
use std::sync::Arc;

/// Of those about one object, one runs at a time.
pub struct Job {
    pub about: Arc<Identity>,
    /// Of the event that tells its failure.
    pub reason: &'static str,
    pub work: Work,
}

pub enum Work {
    Write(Write),
    /// It cannot be done, and why.
    Stuck(String),
    /// What is written follows from the answer.
    Call(Box<Call>, Sequel),
}

pub type Sequel = Box<dyn FnOnce(Result<&Answer, &Failure>) -> Vec<Write> + Send>;

pub struct Call {
    pub driver: String,
    /// The first of them at which the driver answers is asked.
    pub nodes: Vec<String>,
    pub secret: Option<Key>,
    pub request: Request,
}

/// Without their secrets.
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

/// Each request fills its part.
#[derive(Default)]
pub struct Answer {
    pub volume: csi::Volume,
    pub publish_context: Texts,
    pub grown: csi::ControllerExpandVolumeResponse,
    pub snapshot: csi::Snapshot,
}

pub enum Write {
    Create(Value),
    /// A merge patch, of the object as it was seen.
    Change(Arc<Identity>, Value),
    /// A merge patch of its status, whatever was written meanwhile.
    Status(Arc<Identity>, Value),
    Delete(Arc<Identity>),
    /// Good news about the job's object: reason and message.
    Event(&'static str, String),
}

impl Work {
    pub fn about(self, about: &Arc<Identity>, reason: &'static str) -> Job {
        Job { about: about.clone(), reason, work: self }
    }
}

impl Call {
    pub fn then(self, sequel: impl FnOnce(Result<&Answer, &Failure>) -> Vec<Write> + Send + 'static) -> Work {
        Work::Call(Box::new(self), Box::new(sequel))
    }
}

pub fn is_held(object: &Identity, finalizer: &str) -> bool {
    object.finalizers.iter().any(|one| one == finalizer)
}

/// Adds a finalizer, with the annotations by which it will be let go.
pub fn hold(object: &Arc<Identity>, finalizer: &str, annotations: Value) -> Write {
    let all = [&object.finalizers[..], &[finalizer.to_owned()]].concat();
    Write::Change(object.clone(), json!({"metadata": {"finalizers": all, "annotations": annotations}}))
}

pub fn release(object: &Arc<Identity>, finalizer: &str) -> Write {
    let others: Vec<_> = object.finalizers.iter().filter(|one| *one != finalizer).collect();
    Write::Change(object.clone(), json!({"metadata": {"finalizers": others}}))
}

/// Bytes as a quantity.
pub fn size(bytes: i64) -> String {
    Quantity::from_units(bytes, Format::Binary).to_string()
}
