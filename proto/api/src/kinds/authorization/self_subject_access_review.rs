//! SelfSubjectAccessReview: may I do this. Answered, never stored.

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::of_kubernetes("authorization.k8s.io", "v1", "SelfSubjectAccessReview", NoRules).answered("create").cluster()
}
