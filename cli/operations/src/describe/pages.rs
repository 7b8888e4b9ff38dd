//! `skiff describe` layouts for common kinds.

use super::page::{Page, format_value};
use skiff_client::kinds::{EndpointSlice, Pod, PodExt as _, ResourceExt as _};
use skiff_json::Value;

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// `Running`, `Waiting (CrashLoopBackOff)`, `Terminated (Error, exit code 1)`.
fn state(state: &Value) -> String {
    let Some((name, details)) = state.as_object().and_then(|fields| fields.iter().next()) else {
        return "Waiting".into();
    };
    let reason = details["reason"].as_str().unwrap_or_default();
    match name.as_str() {
        "running" => format!("Running since {}", format_value(&details["startedAt"])),
        "terminated" => format!("Terminated ({reason}, exit code {})", format_value(&details["exitCode"])),
        _ => match details["message"].as_str() {
            Some(message) => format!("Waiting ({reason}: {message})"),
            None => format!("Waiting ({reason})"),
        },
    }
}

fn container(page: &mut Page, spec: &Value, status: Option<&Value>) {
    page.section(1, &format_value(&spec["name"]));
    page.line(2, "Image", &format_value(&spec["image"]));
    for (name, field) in [("Command", "command"), ("Args", "args")] {
        if spec[field].is_array() {
            page.line(2, name, &list(&spec[field]).map(format_value).collect::<Vec<_>>().join(" "));
        }
    }
    for port in list(&spec["ports"]) {
        page.line(
            2,
            "Port",
            &format!("{}/{}", format_value(&port["containerPort"]), port["protocol"].as_str().unwrap_or("TCP")),
        );
    }

    if let Some(status) = status {
        page.line(2, "Container ID", &format_value(&status["containerID"]));
        page.line(2, "State", &state(&status["state"]));
        if status["lastState"].as_object().is_some_and(|last_state| !last_state.is_empty()) {
            page.line(2, "Last State", &state(&status["lastState"]));
        }
        page.line(2, "Ready", &format_value(&status["ready"]));
        page.line(2, "Restart Count", &format_value(&status["restartCount"]));
    }

    for (name, field) in [("Limits", "limits"), ("Requests", "requests")] {
        if spec["resources"][field].is_object() {
            page.pairs(2, name, &spec["resources"][field]);
        }
    }
    for (name, field) in [("Liveness", "livenessProbe"), ("Readiness", "readinessProbe"), ("Startup", "startupProbe")] {
        if spec[field].is_object() {
            page.line(2, name, &spec[field].to_string());
        }
    }

    for env in list(&spec["env"]) {
        let value =
            if env["valueFrom"].is_object() { env["valueFrom"].to_string() } else { format_value(&env["value"]) };
        page.line(2, "Environment", &format!("{}={value}", format_value(&env["name"])));
    }
    for mount in list(&spec["volumeMounts"]) {
        let mode = if mount["readOnly"] == true { "ro" } else { "rw" };
        page.line(
            2,
            "Mount",
            &format!("{} from {} ({mode})", format_value(&mount["mountPath"]), format_value(&mount["name"])),
        );
    }
}

fn containers(page: &mut Page, spec: &Value, status: &Value) {
    let kinds = [
        ("Init Containers", "initContainers", "initContainerStatuses"),
        ("Containers", "containers", "containerStatuses"),
    ];
    for (title, field, statuses) in kinds {
        if list(&spec[field]).next().is_none() {
            continue;
        }
        page.section(0, title);
        for container_spec in list(&spec[field]) {
            container(
                page,
                container_spec,
                list(&status[statuses]).find(|entry| entry["name"] == container_spec["name"]),
            );
        }
    }
}

fn volumes(page: &mut Page, spec: &Value) {
    for volume in list(&spec["volumes"]) {
        let source = volume.as_object().into_iter().flatten().find(|(key, _)| *key != "name");
        let source = source.map_or_else(|| "<none>".into(), |(kind, value)| format!("{kind} {value}"));
        page.line(0, "Volume", &format!("{}: {source}", format_value(&volume["name"])));
    }
}

pub fn pod(page: &mut Page, pod: &Value) {
    let spec = &pod["spec"];
    let status = &pod["status"];
    page.line(0, "Node", &format_value(&spec["nodeName"]));
    page.line(0, "Service Account", &format_value(&spec["serviceAccountName"]));
    page.line(0, "Status", &format_value(&status["phase"]));
    for field in ["reason", "message"] {
        if status[field].is_string() {
            page.line(0, if field == "reason" { "Reason" } else { "Message" }, &format_value(&status[field]));
        }
    }
    page.line(0, "IP", &format_value(&status["podIP"]));
    page.line(0, "QoS Class", &format_value(&status["qosClass"]));

    containers(page, spec, status);
    page.conditions(&status["conditions"]);
    volumes(page, spec);

    page.pairs(0, "Node Selectors", &spec["nodeSelector"]);
    for toleration in list(&spec["tolerations"]) {
        let effect = toleration["effect"].as_str().unwrap_or_default();
        page.line(0, "Toleration", &format!("{}:{effect}", format_value(&toleration["key"])));
    }
}

pub fn node(page: &mut Page, node: &Value, pods: &[Pod]) {
    let spec = &node["spec"];
    let status = &node["status"];
    for taint in list(&spec["taints"]) {
        let value = taint["value"].as_str().map(|value| format!("={value}")).unwrap_or_default();
        page.line(0, "Taint", &format!("{}{value}:{}", format_value(&taint["key"]), format_value(&taint["effect"])));
    }
    page.line(0, "Unschedulable", if spec["unschedulable"] == true { "true" } else { "false" });
    page.line(0, "Pod CIDR", &format_value(&spec["podCIDR"]));
    page.conditions(&status["conditions"]);
    for address in list(&status["addresses"]) {
        page.line(0, &format_value(&address["type"]), &format_value(&address["address"]));
    }

    page.pairs(0, "Capacity", &status["capacity"]);
    page.pairs(0, "Allocatable", &status["allocatable"]);
    page.pairs(0, "System Info", &status["nodeInfo"]);

    page.section(0, &format!("Pods ({})", pods.len()));
    let row = |pod: &Pod| vec![pod.namespace().into(), pod.name().into(), pod.phase().to_string()];
    page.table(&["Namespace", "Name", "Status"], &pods.iter().map(row).collect::<Vec<_>>());
}

pub fn workload(page: &mut Page, object: &Value) {
    let spec = &object["spec"];
    let status = &object["status"];
    page.pairs(0, "Selector", &spec["selector"]["matchLabels"]);

    let count = |field: &str| status[field].as_u64().unwrap_or(0);
    let replicas = format!(
        "{} desired | {} total | {} updated | {} ready | {} available",
        format_value(&spec["replicas"]),
        count("replicas"),
        count("updatedReplicas"),
        count("readyReplicas"),
        count("availableReplicas")
    );
    page.line(0, "Replicas", &replicas);

    if spec["strategy"]["type"].is_string() {
        page.line(0, "Strategy", &format_value(&spec["strategy"]["type"]));
        let rolling = &spec["strategy"]["rollingUpdate"];
        if rolling.is_object() {
            let text = format!(
                "{} max unavailable, {} max surge",
                format_value(&rolling["maxUnavailable"]),
                format_value(&rolling["maxSurge"])
            );
            page.line(0, "Rolling Update", &text);
        }
    }

    containers(page, &spec["template"]["spec"], &Value::Null);
    volumes(page, &spec["template"]["spec"]);
    page.conditions(&status["conditions"]);
}

pub fn service(page: &mut Page, service: &Value, slices: &[EndpointSlice]) {
    let spec = &service["spec"];
    page.pairs(0, "Selector", &spec["selector"]);
    page.line(0, "Type", &format_value(&spec["type"]));
    page.line(0, "IP", &format_value(&spec["clusterIP"]));

    for port in list(&spec["ports"]) {
        let name = port["name"].as_str().unwrap_or("<unset>");
        let mut text = format!(
            "{name} {}/{} to {}",
            format_value(&port["port"]),
            format_value(&port["protocol"]),
            format_value(&port["targetPort"])
        );
        if port["nodePort"].is_u64() {
            text.push_str(&format!(", on every node at {}", port["nodePort"]));
        }
        page.line(0, "Port", &text);
    }

    let addresses: Vec<String> = slices
        .iter()
        .flat_map(|slice| slice.endpoints.iter().flatten())
        .filter(|endpoint| endpoint.conditions.as_ref().and_then(|conditions| conditions.ready) != Some(false))
        .flat_map(|endpoint| endpoint.addresses.clone())
        .collect();
    page.line(0, "Endpoints", if addresses.is_empty() { "<none>".into() } else { addresses.join(", ") }.as_str());
    page.line(0, "Session Affinity", &format_value(&spec["sessionAffinity"]));
}

/// Shows only the sizes of a Secret's values.
pub fn secret(page: &mut Page, secret: &Value) {
    page.line(0, "Type", &format_value(&secret["type"]));
    page.section(0, "Data");
    for (key, value) in secret["data"].as_object().into_iter().flatten() {
        let encoded = value.as_str().unwrap_or_default();
        let padding = encoded.bytes().rev().take_while(|byte| *byte == b'=').count();
        page.line(1, key, &format!("{} bytes", (encoded.len() / 4 * 3).saturating_sub(padding.min(2))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn container_state_includes_its_reason() {
        for (value, expected) in [
            (json!({}), "Waiting"),
            (json!({"running": {"startedAt": "t"}}), "Running since t"),
            (json!({"waiting": {"reason": "CrashLoopBackOff", "message": "m"}}), "Waiting (CrashLoopBackOff: m)"),
            (json!({"terminated": {"reason": "Error", "exitCode": 3}}), "Terminated (Error, exit code 3)"),
        ] {
            assert_eq!(state(&value), expected);
        }
    }

    #[test]
    fn secrets_stay_secret() {
        let mut page = Page::default();
        secret(&mut page, &json!({"type": "Opaque", "data": {"k": "aGVsbG8="}}));
        let text = page.text();

        assert!(text.contains("5 bytes") && !text.contains("aGVsbG8"), "{text}");
    }
}
