//! Decodes HPAs, which are stored as `autoscaling/v1` or `v2`, into `v2`.

use crate::metadata::Metadata;
use crate::row::{Row, RowContext};
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use serde::de::Error;
use serde::{Deserialize, Deserializer};
use skiff_json::Value;
use skiff_types::read::Decode;

pub(crate) struct AutoscalerJson(HorizontalPodAutoscaler);

impl Decode for AutoscalerJson {}

impl<'de> Deserialize<'de> for AutoscalerJson {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut object = Value::deserialize(deserializer)?;
        if object["apiVersion"] == "autoscaling/v1" {
            skiff_objects::autoscaling::to_v2(&mut object);
            object["apiVersion"] = "autoscaling/v2".into();
        }
        skiff_json::from_value(object).map(AutoscalerJson).map_err(D::Error::custom)
    }
}

impl Row for HorizontalPodAutoscaler {
    type Json = AutoscalerJson;

    fn metadata(json: &mut AutoscalerJson) -> Metadata {
        json.0.metadata.managed_fields = None;
        Metadata::from(&json.0.metadata)
    }

    fn new(json: AutoscalerJson, _: Metadata, _: RowContext<'_>) -> HorizontalPodAutoscaler {
        json.0
    }
}

#[cfg(test)]
mod tests {
    use crate::{Key, Resource, View};
    use skiff_json::json;

    #[test]
    fn reads_v1_and_v2() {
        let check = |version: &str, spec: skiff_json::Value| {
            let mut spec = spec;
            spec["scaleTargetRef"] = json!({"kind": "Deployment", "name": "web", "apiVersion": "apps/v1"});
            spec["maxReplicas"] = 3.into();
            let object = json!({"apiVersion": version, "kind": "HorizontalPodAutoscaler", "metadata": {"name": "a", "namespace": "d"}, "spec": spec});
            let mut view = View::default();
            let key = Key::new("d", "a");
            let resource = Resource::new("autoscaling", "v2", "horizontalpodautoscalers");
            view.apply(&resource, &key, Some(object.to_string().as_bytes())).unwrap();
            let metrics = view.autoscalers.get(&key).unwrap().spec.metrics.clone().unwrap_or_default();
            let target = metrics.first().and_then(|metric| metric.resource.as_ref()).unwrap();
            assert_eq!(target.target.average_utilization, Some(70), "{version}");
        };

        check("autoscaling/v1", json!({"targetCPUUtilizationPercentage": 70}));
        let cpu = json!({"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 70}}});
        check("autoscaling/v2", json!({"metrics": [cpu]}));
    }
}
