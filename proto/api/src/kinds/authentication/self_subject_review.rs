//! SelfSubjectReview: who am I. Answered, never stored.

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::of_kubernetes("authentication.k8s.io", "v1", "SelfSubjectReview", NoRules).answered("create").cluster()
}
