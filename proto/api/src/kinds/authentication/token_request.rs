//! TokenRequest: a token for a service account; spoken by its `token`. Rules: Kubernetes API reference, "TokenRequest".

use crate::kinds::prelude::*;

pub(super) fn kind() -> Kind {
    Kind::of_kubernetes("authentication.k8s.io", "v1", "TokenRequest", TokenRequest).spoken()
}

struct TokenRequest;

impl Rules for TokenRequest {
    fn defaults(&self, object: &mut Map<String, Value>) {
        defaults::with(object, "spec", |spec| defaults::or(spec, "expirationSeconds", 3600));
    }
}
