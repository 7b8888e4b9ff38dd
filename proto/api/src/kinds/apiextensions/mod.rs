//! Definitions of kinds that users bring.

mod custom_resource_definition;

use super::Kind;

pub(super) fn kinds() -> Vec<Kind> {
    vec![custom_resource_definition::kind()]
}
