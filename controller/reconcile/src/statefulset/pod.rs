//! Builds a StatefulSet pod: the template with its stable name, hostname, labels and PVCs.

use super::{REVISION, StatefulSetState, claims};
use crate::action::{Action, Plan};
use crate::{backoff, pods};
use skiff_json::{Value, json};

impl StatefulSetState<'_> {
    /// Creates the pod for an ordinal from the revision that applies to it. `failures` is the number of its failed
    /// predecessors.
    pub fn create(&self, ordinal: i32, failures: i32, plan: &mut Plan) {
        let revision = if ordinal < self.first_updated() { &self.current } else { &self.updated };
        let name = format!("{}-{ordinal}", self.parent.name());
        let mut pod = self.parent.pod(&revision.template());
        pod["metadata"]["name"] = json!(name);
        for (label, text) in [
            ("statefulset.kubernetes.io/pod-name", name.clone()),
            ("apps.kubernetes.io/pod-index", ordinal.to_string()),
            (REVISION, revision.name.clone()),
        ] {
            pod["metadata"]["labels"][label] = json!(text);
        }
        backoff::annotate(&mut pod, failures);

        let spec = &mut pod["spec"];
        spec["hostname"] = json!(name);
        if let Some(service) = self.spec.service_name.as_ref().filter(|name| !name.is_empty()) {
            spec["subdomain"] = json!(service);
        }
        self.mount(spec, ordinal);

        let message = format!("create Pod * in StatefulSet {} successful", self.parent.name());
        let announce = Some(self.parent.note("SuccessfulCreate", message));
        plan.push(Action::Create { resource: pods::resource(), object: pod, announce });
    }

    /// Adds the PVCs as volumes named after their templates, replacing volumes with the same name.
    fn mount(&self, spec: &mut Value, ordinal: i32) {
        let claims = claims::names(self, ordinal);
        if claims.is_empty() {
            return;
        }

        let mut volumes: Vec<_> = spec["volumes"].as_array().cloned().unwrap_or_default();
        volumes.retain(|volume| !claims.iter().any(|(template, _)| volume["name"] == *template));
        let claim_volumes = claims
            .iter()
            .map(|(template, claim)| json!({"name": template, "persistentVolumeClaim": {"claimName": claim}}));
        spec["volumes"] = claim_volumes.chain(volumes).collect();
    }
}
