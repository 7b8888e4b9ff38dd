//! Kinds of the API group `apiextensions.k8s.io`: CustomResourceDefinitions.

mod custom_resource_definition;

use crate::registry::Kind;

pub(super) fn kinds() -> Vec<Kind> {
    vec![custom_resource_definition::kind()]
}
