//! SubjectAccessReview: may somebody do this. Answered, never stored.

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::of_kubernetes("authorization.k8s.io", "v1", "SubjectAccessReview", NoRules).answered("create").cluster()
}
