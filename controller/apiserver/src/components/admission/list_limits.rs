//! Admission step that limits the lists whose cost multiplies with that of another list. `tests/cost` finds them.
//!
//! An object that an earlier release has stored may stay over a limit, and so may the pods from its template.

use super::Admission;
use skiff_api::Kind;
use skiff_api::status::Status;
use skiff_json::Value;
use skiff_types::meta;

struct Limit {
    /// `Pod` includes pod templates.
    kind: &'static str,
    /// The lists or maps whose lengths are multiplied.
    factors: &'static [&'static [&'static str]],
    max: usize,
}

const LIMITS: [Limit; 5] = [
    // The scheduler counts pods for each item, by a rule that includes all other items.
    Limit { kind: "Pod", factors: &[&["spec", "topologySpreadConstraints"]], max: 64 },
    Limit {
        kind: "Pod",
        factors: &[&["spec", "affinity", "podAffinity", "requiredDuringSchedulingIgnoredDuringExecution"]],
        max: 64,
    },
    // Each item can be a copy of a large template.
    Limit { kind: "Pod", factors: &[&["spec", "resourceClaims"]], max: 128 },
    // Each PVC gets the labels of the selector.
    Limit {
        kind: "StatefulSet",
        factors: &[&["spec", "volumeClaimTemplates"], &["spec", "selector", "matchLabels"]],
        max: 2048,
    },
    // Each query has the selector of the target.
    Limit { kind: "HorizontalPodAutoscaler", factors: &[&["spec", "metrics"]], max: 128 },
];

pub fn check(admission: &Admission<'_>, object: &Value) -> Result<(), Status> {
    let call = &admission.call;
    if call.is_in_process() || !call.kind.is_builtin() || !call.info.subresource.is_empty() {
        return Ok(());
    }

    match excess(&call.kind, object, admission.old.unwrap_or(&Value::Null)) {
        Some(reason) => Err(admission.forbidden(meta::name(object), &reason)),
        None => Ok(()),
    }
}

fn excess(kind: &Kind, new: &Value, old: &Value) -> Option<String> {
    LIMITS.iter().find_map(|limit| {
        let root = match limit.kind {
            name if name == kind.kind => &[][..],
            "Pod" => kind.rules.pod_template()?,
            _ => return None,
        };

        let count = limit.count(meta::at(new, root)?);
        if count <= limit.max || meta::at(old, root).is_some_and(|old| count <= limit.count(old)) {
            return None;
        }

        let names = Vec::from_iter(limit.factors.iter().map(|path| [root, path].concat().join("."))).join(" times ");
        Some(format!("{names} has {count} items, and the limit is {}; remove some", limit.max))
    })
}

impl Limit {
    fn count(&self, object: &Value) -> usize {
        let length = |path: &&[&str]| match meta::at(object, path) {
            Some(Value::Array(items)) => items.len(),
            Some(Value::Object(members)) => members.len(),
            _ => 0,
        };
        self.factors.iter().map(length).product()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn a_list_may_stay_over_its_limit_but_not_grow_past_it() {
        let pod = |count: usize| json!({"spec": {"topologySpreadConstraints": vec![json!({}); count]}});
        let job = |count: usize| json!({"spec": {"template": pod(count)}});
        let pods = skiff_api::kinds::by_kind("", "v1", "Pod").unwrap();
        let jobs = skiff_api::kinds::by_kind("batch", "v1", "Job").unwrap();

        for (old, new, is_rejected) in [(0, 64, false), (0, 65, true), (90, 90, false), (90, 70, false), (90, 91, true)]
        {
            assert_eq!(excess(&pods, &pod(new), &pod(old)).is_some(), is_rejected, "a pod from {old} to {new}");
            assert_eq!(excess(&jobs, &job(new), &job(old)).is_some(), is_rejected, "a template from {old} to {new}");
        }
    }
}
