//! Defaults for ResourceClaim device requests.
//!
//! Source: Kubernetes API reference, `ExactDeviceRequest`, `DeviceSubRequest`, `DeviceToleration`.

use super::{each, or, with};
use skiff_json::Map;

/// The spec of a ResourceClaim.
pub(crate) fn claim(spec: &mut Map) {
    with(spec, "devices", |devices| {
        each(devices, "requests", |request| {
            with(request, "exactly", device_request);
            each(request, "firstAvailable", device_request);
        });
    });
}

fn device_request(request: &mut Map) {
    or(request, "allocationMode", "ExactCount");
    if request.get("allocationMode").is_some_and(|mode| mode == "ExactCount") {
        or(request, "count", 1);
    }
    each(request, "tolerations", |toleration| or(toleration, "operator", "Equal"));
}
