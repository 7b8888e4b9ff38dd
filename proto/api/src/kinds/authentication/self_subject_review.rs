//! The SelfSubjectReview API kind: returns the caller's identity. Not stored.

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("authentication.k8s.io", "v1", "SelfSubjectReview", NoRules).unstored("create").cluster()
}
