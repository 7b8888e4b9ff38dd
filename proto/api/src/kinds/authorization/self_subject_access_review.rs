//! The SelfSubjectAccessReview API kind: checks the caller's access. Not stored.

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("authorization.k8s.io", "v1", "SelfSubjectAccessReview", NoRules).unstored("create").cluster()
}
