//! The TokenRequest API kind: the `token` subresource of a ServiceAccount. Source: Kubernetes API reference,
//! "TokenRequest".

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::builtin("authentication.k8s.io", "v1", "TokenRequest", TokenRequest).subresource_only()
}

struct TokenRequest;

impl Rules for TokenRequest {
    fn defaults(&self, object: &mut Map) {
        defaults::with(object, "spec", |spec| defaults::or(spec, "expirationSeconds", 3600));
    }
}
