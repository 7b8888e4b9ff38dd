//! Which controller wrote the addresses in the status of a Service or an Ingress.
//!
//! Of `managedFields`, the view keeps only the names of those managers. A writer removes them before an update.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ManagedFieldsEntry, ObjectMeta};

/// The field manager of Skiff's controllers.
pub const CONTROLLER_MANAGER: &str = "kube-controller-manager";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressManager {
    Skiff,
    Other,
    /// There are no addresses, or a client has reset `managedFields`.
    Unknown,
}

impl AddressManager {
    /// `metadata` is that of an object in the view.
    pub fn of(metadata: &ObjectMeta) -> AddressManager {
        let is_skiff = |entry: &ManagedFieldsEntry| entry.manager.as_deref() == Some(CONTROLLER_MANAGER);
        match &metadata.managed_fields {
            None => AddressManager::Unknown,
            Some(entries) if entries.iter().any(is_skiff) => AddressManager::Skiff,
            Some(_) => AddressManager::Other,
        }
    }
}

pub(crate) fn prune(metadata: &mut ObjectMeta) {
    let has_addresses = |entry: &ManagedFieldsEntry| {
        entry.subresource.as_deref() == Some("status")
            && entry
                .fields_v1
                .as_ref()
                .is_some_and(|fields| fields.0["f:status"]["f:loadBalancer"]["f:ingress"].is_object())
    };

    for entry in metadata.managed_fields.take().into_iter().flatten().filter(has_addresses) {
        let name_only = ManagedFieldsEntry { manager: entry.manager, ..Default::default() };
        metadata.managed_fields.get_or_insert_default().push(name_only);
    }
}
