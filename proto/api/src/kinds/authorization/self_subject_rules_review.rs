//! SelfSubjectRulesReview: what may I do. Answered, never stored.

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::of_kubernetes("authorization.k8s.io", "v1", "SelfSubjectRulesReview", NoRules).answered("create").cluster()
}
