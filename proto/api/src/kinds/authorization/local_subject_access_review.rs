//! The LocalSubjectAccessReview API kind: checks a subject's access within a namespace. Not stored.

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("authorization.k8s.io", "v1", "LocalSubjectAccessReview", NoRules).unstored("create")
}
