//! TokenReview: whose token is this. Answered, never stored.

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::of_kubernetes("authentication.k8s.io", "v1", "TokenReview", NoRules).answered("create").cluster()
}
