//! The TokenReview API kind: authenticates a token. Not stored.

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("authentication.k8s.io", "v1", "TokenReview", NoRules).unstored("create").cluster()
}
