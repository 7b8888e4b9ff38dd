//! `autoscaling`: HorizontalPodAutoscaler and Scale.

mod horizontal_pod_autoscaler;
mod scale;

use crate::registry::Kind;

pub(super) fn kinds() -> Vec<Kind> {
    vec![horizontal_pod_autoscaler::v2(), horizontal_pod_autoscaler::v1(), scale::kind()]
}
