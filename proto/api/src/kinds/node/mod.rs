//! Kinds of the API group `node.k8s.io`: RuntimeClasses.

mod runtime_class;

use crate::registry::Kind;

pub(super) fn kinds() -> Vec<Kind> {
    vec![runtime_class::kind()]
}
