//! The SubjectAccessReview API kind: checks a subject's access. Not stored.

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("authorization.k8s.io", "v1", "SubjectAccessReview", NoRules).unstored("create").cluster()
}
