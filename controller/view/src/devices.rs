//! A pod's ResourceClaims: those named in its spec, and those generated for it and listed in its status.

use serde::Deserialize;

/// An entry of a pod's `resourceClaims`, or of its `resourceClaimStatuses`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct DeviceClaim {
    /// The entry's name within the pod.
    pub name: String,
    /// None until the claim is generated.
    #[serde(rename = "resourceClaimName")]
    pub claim: Option<String>,
    #[serde(rename = "resourceClaimTemplateName")]
    pub template: Option<String>,
}

/// The spec's entries, with generated claim names filled in from the status.
pub(crate) fn resolve_names(mut claims: Vec<DeviceClaim>, generated: &[DeviceClaim]) -> Box<[DeviceClaim]> {
    for device in claims.iter_mut().filter(|device| device.template.is_some()) {
        device.claim = generated
            .iter()
            .find(|generated| generated.name == device.name)
            .and_then(|generated| generated.claim.clone());
    }
    claims.into()
}
