//! Which ResourceClaims a pod has: its spec names some, and its status those that were made for it.

use serde::Deserialize;

/// An entry of a pod's `resourceClaims`, or of its `resourceClaimStatuses`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct DeviceClaim {
    /// Within the pod.
    pub name: String,
    /// None until it is made.
    #[serde(rename = "resourceClaimName")]
    pub claim: Option<String>,
    #[serde(rename = "resourceClaimTemplateName")]
    pub template: Option<String>,
}

/// The entries of a spec, with the names that the status has for those from templates.
pub(crate) fn named(mut wanted: Vec<DeviceClaim>, made: &[DeviceClaim]) -> Box<[DeviceClaim]> {
    for one in wanted.iter_mut().filter(|one| one.template.is_some()) {
        one.claim = made.iter().find(|made| made.name == one.name).and_then(|made| made.claim.clone());
    }
    wanted.into()
}
