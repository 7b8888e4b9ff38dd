//! What every object has, whatever its kind: where it stands, who owns it, what holds it. Garbage collection and the end of namespaces need no more.

use crate::metadata::{JustMetadata, Metadata};
use crate::owner::Owner;
use crate::shared_parts::SharedParts;
use skiff_api::object::{Key, Resource};
use skiff_types::read::Decode;
use std::sync::Arc;

/// What garbage collection and namespace deletion need to know of any object, whatever its kind.
#[derive(Clone, Debug, PartialEq)]
pub struct Identity {
    pub resource: Arc<Resource>,
    pub key: Arc<Key>,
    /// Empty for an object whose metadata could never be read.
    pub uid: String,
    /// As it was when this was read: a write that names it fails if somebody was faster.
    pub resource_version: String,
    /// Objects with the same owners share them.
    pub owners: Arc<[Owner]>,
    pub finalizers: Vec<String>,
    pub deleting: bool,
}

impl Identity {
    /// The identity of an object whose metadata was read already; what it has for itself is taken out of that.
    pub(crate) fn of(place: &Place, metadata: &mut Metadata, shared: &SharedParts) -> Identity {
        Identity {
            resource: place.resource.clone(),
            key: place.key.clone(),
            uid: std::mem::take(&mut metadata.uid),
            resource_version: std::mem::take(&mut metadata.resource_version),
            owners: shared.owners.share(std::mem::take(&mut metadata.owner_references)),
            finalizers: std::mem::take(&mut metadata.finalizers),
            deleting: metadata.deletion_timestamp.is_some(),
        }
    }

    /// The identity of an object as it stands in the store, of whatever kind.
    ///
    /// # Errors
    /// Bytes that are no object.
    pub(crate) fn read(place: &Place, json: &[u8], shared: &SharedParts) -> Result<Identity, serde_json::Error> {
        Ok(Identity::of(place, &mut JustMetadata::decode(json)?.metadata, shared))
    }

    /// What is known of an object that nobody can read: that it is there.
    pub(crate) fn unknown(place: &Place) -> Identity {
        Identity {
            resource: place.resource.clone(),
            key: place.key.clone(),
            uid: String::new(),
            resource_version: String::new(),
            owners: Arc::default(),
            finalizers: Vec::new(),
            deleting: false,
        }
    }

    /// The owner that controls the object.
    pub fn controller(&self) -> Option<&Owner> {
        self.owners.iter().find(|owner| owner.controller)
    }
}

/// Where an object stands.
pub(crate) struct Place {
    pub resource: Arc<Resource>,
    pub key: Arc<Key>,
}
