//! Eviction: a pod is asked to go, as its budgets allow; spoken by its `eviction`.

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::of_kubernetes("policy", "v1", "Eviction", NoRules).spoken()
}
