//! The `Admission` type: the context of one API request that is passed to each admission plugin.

use super::AdmissionChain;
use super::operation::Operation;
use crate::components::call::Call;
use skiff_json::Value;

/// One write that is going through admission.
pub struct Admission<'a> {
    pub chain: &'a AdmissionChain,
    pub call: &'a mut Call,
    pub operation: Operation,
    /// The current object, for all operations except create.
    pub old: Option<&'a Value>,
}
