//! Kinds of the API group `scheduling.k8s.io`: PriorityClasses.

mod priority_class;

use crate::registry::Kind;

pub(super) fn kinds() -> Vec<Kind> {
    vec![priority_class::kind()]
}
