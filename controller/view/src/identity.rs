//! `Identity`: an API object's key, owner references and finalizers, cached for every kind. Garbage collection and
//! namespace deletion need nothing else.

use crate::metadata::{Metadata, MetadataOnly};
use crate::owner::Owner;
use crate::shared_parts::SharedParts;
use skiff_objects::object::{Key, Resource};
use skiff_types::read::Decode;
use std::sync::Arc;

/// The metadata that garbage collection and namespace deletion need for any object.
#[derive(Clone, Debug, PartialEq)]
pub struct Identity {
    pub resource: Arc<Resource>,
    pub key: Arc<Key>,
    /// Empty if the object's metadata could never be decoded.
    pub uid: String,
    /// The version that was read, for use as a write precondition.
    pub resource_version: String,
    /// Shared between objects with the same owners.
    pub owners: Arc<[Owner]>,
    pub finalizers: Vec<String>,
    pub deleting: bool,
}

impl Identity {
    /// Builds the identity from decoded metadata, moving the fields out of it.
    pub(crate) fn of(location: &Location, metadata: &mut Metadata, shared: &SharedParts) -> Identity {
        Identity {
            resource: location.resource.clone(),
            key: location.key.clone(),
            uid: std::mem::take(&mut metadata.uid),
            resource_version: std::mem::take(&mut metadata.resource_version),
            owners: shared.owners.intern(std::mem::take(&mut metadata.owner_references)),
            finalizers: std::mem::take(&mut metadata.finalizers),
            deleting: metadata.deletion_timestamp.is_some(),
        }
    }

    /// Decodes the identity of a stored object of any kind.
    ///
    /// # Errors
    /// The bytes are not an object.
    pub(crate) fn read(location: &Location, json: &[u8], shared: &SharedParts) -> Result<Identity, skiff_json::Error> {
        Ok(Identity::of(location, &mut MetadataOnly::decode(json)?.metadata, shared))
    }

    /// A placeholder for an object that exists but cannot be decoded.
    pub(crate) fn unknown(location: &Location) -> Identity {
        Identity {
            resource: location.resource.clone(),
            key: location.key.clone(),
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

/// An object's resource and key.
pub(crate) struct Location {
    pub resource: Arc<Resource>,
    pub key: Arc<Key>,
}
