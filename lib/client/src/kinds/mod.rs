//! The Kubernetes kinds that commands read, with accessors for their optional fields.
//!
//! A kind can be read once `skiff_types::read` implements [`Decode`] for it.

mod metadata;
mod node;
mod pod;

pub use k8s_openapi::api::apps::v1::*;
pub use k8s_openapi::api::authentication::v1::*;
pub use k8s_openapi::api::authorization::v1::*;
pub use k8s_openapi::api::batch::v1::*;
pub use k8s_openapi::api::certificates::v1::*;
pub use k8s_openapi::api::coordination::v1::*;
pub use k8s_openapi::api::core::v1::*;
pub use k8s_openapi::api::discovery::v1::EndpointSlice;
pub use k8s_openapi::api::networking::v1::*;
pub use k8s_openapi::api::policy::v1::*;
pub use k8s_openapi::api::rbac::v1::*;
pub use k8s_openapi::api::storage::v1::{CSIDriver, CSINode, StorageClass, VolumeAttachment};
pub use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
pub use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta, OwnerReference, Time};
pub use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
pub use k8s_openapi::{Metadata, NamespaceResourceScope, Resource};
pub use metadata::ResourceExt;
pub use node::NodeExt;
pub use pod::{ContainerStatusExt, PodExt, PodPhase, PodSpecExt};
pub use skiff_types::read::Decode;

/// Reads JSON as a kind. Anything but an object reads as the empty one.
pub fn decode<K: Decode + Default>(object: &skiff_json::Value) -> K {
    K::decode(object.to_string().as_bytes()).unwrap_or_default()
}
