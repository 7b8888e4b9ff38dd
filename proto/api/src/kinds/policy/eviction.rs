//! The Eviction API kind: the `eviction` subresource of a Pod, which deletes it subject to disruption budgets.

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("policy", "v1", "Eviction", NoRules).subresource_only()
}
