//! LocalSubjectAccessReview: may somebody do this, in a namespace. Answered, never stored.

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::of_kubernetes("authorization.k8s.io", "v1", "LocalSubjectAccessReview", NoRules).answered("create")
}
