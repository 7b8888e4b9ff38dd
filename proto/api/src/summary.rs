//! Describes a registry to the controllers, which do not depend on the rules for writes.

use crate::registry::{Kind, Registry};
use skiff_objects::object::Resource;
use skiff_objects::served::{ServedKind, ServedKinds};
use std::sync::Arc;

impl Registry {
    /// The names and quota rules of all kinds that have a resource path.
    pub fn summary(&self) -> Arc<ServedKinds> {
        let resource = |kind: &Kind| Resource::new(&kind.group, &kind.version, &kind.plural);
        let describe = |kind: &Arc<Kind>| {
            let (group, plural) = kind.store_resource();
            let stored = self.stored(group, plural).filter(|_| kind.is_stored());

            ServedKind {
                kind: kind.kind.clone(),
                resource: resource(kind),
                is_namespaced: kind.namespaced,
                stored_as: stored.as_deref().map(resource),
                quota: kind.clone(),
            }
        };
        Arc::new(self.served().iter().map(describe).collect())
    }
}

#[cfg(test)]
mod tests {
    use skiff_objects::object::Resource;

    #[test]
    fn every_version_of_a_kind_names_the_resource_that_is_stored() {
        let kinds = crate::kinds::builtin().summary();
        let stored_as = |api_version, kind| kinds.by_kind(api_version, kind).unwrap().stored_as.clone();

        assert_eq!(stored_as("apps/v1", "Deployment"), Some(Resource::new("apps", "v1", "deployments")));
        assert_eq!(stored_as("events.k8s.io/v1", "Event"), Some(Resource::new("", "v1", "events")));
        assert_eq!(stored_as("authentication.k8s.io/v1", "TokenReview"), None);
        for kind in crate::kinds::builtin().served() {
            let expected = crate::kinds::builtin().stored(&kind.group, &kind.plural);
            let found = kinds.stored(&kind.group, &kind.plural);
            assert_eq!(found.map(|found| &found.resource.version), expected.as_ref().map(|kind| &kind.version));
        }
    }
}
