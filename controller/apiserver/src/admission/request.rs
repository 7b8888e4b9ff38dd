//! One request on its way through the admission chain.

use super::AdmissionChain;
use super::operation::Operation;
use crate::call::Call;
use serde_json::Value;

/// One write on its way.
pub struct Admission<'a> {
    pub chain: &'a AdmissionChain,
    pub call: &'a mut Call,
    pub operation: Operation,
    /// The object as it is, for all but creations.
    pub old: Option<&'a Value>,
}
