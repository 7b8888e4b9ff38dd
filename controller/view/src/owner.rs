//! The cached form of an object's `metadata.ownerReferences` entries.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use serde::{Deserialize, Serialize};

/// An owner reference. It serializes as in the API.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Owner {
    pub api_version: String,
    #[serde(rename = "blockOwnerDeletion", skip_serializing_if = "std::ops::Not::not")]
    pub blocks_deletion: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub controller: bool,
    pub kind: String,
    pub name: String,
    pub uid: String,
}

impl From<&OwnerReference> for Owner {
    fn from(reference: &OwnerReference) -> Owner {
        Owner {
            api_version: reference.api_version.clone(),
            kind: reference.kind.clone(),
            name: reference.name.clone(),
            uid: reference.uid.clone(),
            controller: reference.controller == Some(true),
            blocks_deletion: reference.block_owner_deletion == Some(true),
        }
    }
}
