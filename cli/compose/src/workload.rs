//! Wraps a service's pod in a Deployment, DaemonSet or Job, with its replicas, resources and placement.

use crate::container::pairs;
use crate::fields::Fields;
use crate::names::{HASH_ANNOTATION, hash, selector};
use crate::output::{Context, Draft};
use crate::unsupported;
use anyhow::bail;
use skiff_json::{Value, json};

/// `is_job` means that another service waits for this one to complete.
pub fn convert(context: &mut Context<'_>, draft: &mut Draft, is_job: bool) -> anyhow::Result<()> {
    let mut deploy = draft.fields.mapping("deploy")?;
    resources(context, draft, deploy.mapping("resources")?)?;
    placement(context, draft, deploy.mapping("placement")?)?;
    annotations(context, draft)?;
    let replicas = draft.fields.count("scale")?.or(deploy.count("replicas")?).unwrap_or(1);
    let mut policy = deploy.mapping("restart_policy")?;
    let restart = policy.text("condition")?.or(draft.fields.text("restart")?).unwrap_or_default();
    let is_once = match restart.split(':').next().unwrap_or_default() {
        "no" | "none" | "false" => true,
        "" | "always" | "any" | "unless-stopped" | "on-failure" => false,
        _ => bail!("{}: {restart:?} is not no, always, on-failure or unless-stopped", draft.fields.at("restart")),
    };
    if replicas > 1 && draft.pod["hostname"] == draft.service.name.as_str() {
        draft.pod.as_object_mut().map(|pod| pod.shift_remove("hostname"));
    }
    let selector = json!({"matchLabels": selector(&context.project.name, &draft.service.name)});
    let (kind, mut spec) = match deploy.text("mode")?.as_deref() {
        Some("global") => ("DaemonSet", json!({"selector": selector})),
        mode if is_job || is_once || mode == Some("replicated-job") => {
            let retries = if restart.starts_with("on-failure") { 6 } else { 0 };
            draft.pod["restartPolicy"] = "Never".into();
            ("Job", json!({"parallelism": replicas, "completions": replicas, "backoffLimit": retries}))
        }
        None | Some("replicated") => ("Deployment", json!({"replicas": replicas, "selector": selector})),
        Some(other) => bail!("{}: {other:?} is not replicated, global or replicated-job", deploy.at("mode")),
    };
    // An old and a new pod must not use the same data or host ports at once.
    let is_data =
        |volume: &Value| ["persistentVolumeClaim", "hostPath", "nfs"].iter().any(|key| volume.get(key).is_some());
    let has_data = draft.pod.get("volumes").and_then(Value::as_array).is_some_and(|all| all.iter().any(is_data));
    if kind == "Deployment" && (has_data || draft.pod.get("hostNetwork").is_some()) {
        spec["strategy"] = json!({"type": "Recreate"});
    }
    draft.pod["containers"] = json!([draft.container.take()]);
    spec["template"] = json!({"metadata": draft.metadata.take(), "spec": draft.pod.take()});
    let name = &draft.service.name;
    draft.service.objects.push(context.object(kind, name, Some(name), json!({"spec": spec})));
    unsupported::report(context, policy)?;
    unsupported::report(context, deploy)
}

fn resources(context: &mut Context<'_>, draft: &mut Draft, mut all: Fields) -> anyhow::Result<()> {
    let cpus = |fields: &mut Fields| {
        let cpus = fields.parsed("cpus", "a number", |text| text.parse::<f64>().ok().filter(|cpus| *cpus >= 0.0))?;
        anyhow::Ok(cpus.filter(|cpus| *cpus > 0.0).map(|cpus| format!("{}m", (cpus * 1000.0).round().max(1.0))))
    };
    let (mut limits, mut reserved, own) = (all.mapping("limits")?, all.mapping("reservations")?, &mut draft.fields);
    let memory = limits.bytes("memory")?.or(own.bytes("mem_limit")?);
    let reserved_memory = reserved.bytes("memory")?.or(own.bytes("mem_reservation")?);
    let amounts =
        [("cpu", cpus(&mut limits)?.or(cpus(own)?), cpus(&mut reserved)?), ("memory", memory, reserved_memory)];
    for (name, limit, request) in amounts {
        // Without a request, Kubernetes would reserve the whole limit.
        if let Some(request) = request.or(limit.as_ref().map(|_| "0".into())) {
            draft.container["resources"]["requests"][name] = request.into();
        }
        if let Some(limit) = limit {
            draft.container["resources"]["limits"][name] = limit.into();
        }
    }
    [limits, reserved, all].into_iter().try_for_each(|rest| unsupported::report(context, rest))
}

fn placement(context: &mut Context<'_>, draft: &mut Draft, mut placement: Fields) -> anyhow::Result<()> {
    for constraint in placement.texts("constraints")? {
        let (key, value) = constraint.split_once("==").map_or(("", ""), |(key, value)| (key.trim(), value.trim()));
        match key.strip_prefix("node.labels.").or((key == "node.hostname").then_some("kubernetes.io/hostname")) {
            Some(label) => draft.pod["nodeSelector"][label] = value.into(),
            None => context
                .warn(format!("{}: {constraint:?} is not supported and has no effect", placement.at("constraints"))),
        }
    }
    unsupported::report(context, placement)
}

fn annotations(context: &mut Context<'_>, draft: &mut Draft) -> anyhow::Result<()> {
    for (key, value) in pairs(context, &mut draft.fields, "annotations")? {
        draft.metadata["annotations"][key] = value.into();
    }
    // Programs read their files and variables when they start, so a change needs new pods.
    let is_content = |object: &&Value| object["kind"] == "ConfigMap" || object["kind"] == "Secret";
    let content: String = draft.service.objects.iter().filter(is_content).map(Value::to_string).collect();
    if !content.is_empty() {
        draft.metadata["annotations"][HASH_ANNOTATION] = hash(content).into();
    }
    Ok(())
}
