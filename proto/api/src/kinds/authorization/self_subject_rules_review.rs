//! The SelfSubjectRulesReview API kind: lists the caller's permissions. Not stored.

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("authorization.k8s.io", "v1", "SelfSubjectRulesReview", NoRules).unstored("create").cluster()
}
