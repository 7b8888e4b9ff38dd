//! `network_mode: service:NAME`: such a service, the guest, becomes a container in the pod of that service, its host.

use crate::fields::Fields;
use crate::output::{Draft, Role, UpdateOrder, push};
use anyhow::{Context as _, bail, ensure};
use skiff_compose_proto::annotations;
use skiff_json::Value;
use skiff_types::keys::IMAGE_USER;
use skiff_types::meta;
use std::collections::BTreeMap;

/// The service whose network `name` uses, which may be itself.
pub fn host_of<'s>(services: &'s BTreeMap<String, Fields>, name: &'s str) -> anyhow::Result<&'s str> {
    let mut current = name;
    for _ in 0..=services.len() {
        let mode = services.get(current).and_then(|fields| fields.rest.get("network_mode")?.as_str());
        let Some((kind, other)) = mode.and_then(|mode| mode.split_once(':')) else { return Ok(current) };

        let is_host = |(name, fields): &(&String, &Fields)| match kind {
            "container" => fields.rest.get("container_name").is_some_and(|name| name == other),
            _ => *name == other,
        };
        let host = services.iter().find(is_host);
        current = host.with_context(|| format!("services.{current}.network_mode: {other} is not in this project"))?.0;
    }
    bail!("services.{name}.network_mode forms a cycle")
}

/// Moves the guest's container, volumes and objects to its host.
pub fn join(host: &mut Draft, mut guest: Draft) -> anyhow::Result<()> {
    for key in ["hostPID", "hostIPC"] {
        let [first, second] = [&guest.fields.path, &host.fields.path];
        ensure!(host.pod[key] == guest.pod[key], "{first} and {second} share a pod, so give them the same pid and ipc");
    }
    scope_to_container(host);
    scope_to_container(&mut guest);

    for volume in meta::list_at(&guest.pod, &["volumes"]) {
        push(&mut host.pod["volumes"], volume.clone());
    }
    for key in ["sysctls", "supplementalGroups"] {
        for item in meta::list_at(&guest.pod, &["securityContext", key]) {
            push(&mut host.pod["securityContext"][key], item.clone());
        }
    }
    for (label, value) in guest.pod["nodeSelector"].as_object().into_iter().flatten() {
        host.select_nodes(label, value.as_str().unwrap_or_default())?;
    }
    for key in ["os", "shareProcessNamespace", "terminationGracePeriodSeconds"] {
        if let Some(value) = guest.pod.get(key).filter(|value| value.as_u64() >= host.pod[key].as_u64()) {
            host.pod[key] = value.clone();
        }
    }
    for (key, value) in guest.metadata["annotations"].as_object().into_iter().flatten() {
        host.annotate(key, value.as_str().unwrap_or_default());
    }

    for mut object in guest.service.objects {
        object["metadata"]["labels"][crate::names::SERVICE_LABEL] = host.service.name.as_str().into();
        host.service.objects.push(object);
    }
    host.service.guests.push(guest.service.name);
    if guest.role == Role::Step {
        push(&mut host.pod["initContainers"], guest.container);
    } else {
        host.guests.push(guest.container);
        // The host's start-first does not cover the data of a guest.
        if guest.order == Some(UpdateOrder::StopFirst) || (guest.has_data && guest.order.is_none()) {
            host.order = Some(UpdateOrder::StopFirst);
        }
    }

    host.ulimits.extend(guest.ulimits);
    host.has_data |= guest.has_data;
    host.admitted.extend(guest.admitted);
    host.is_exclusive |= guest.is_exclusive;
    host.starts_first |= guest.starts_first;
    Ok(())
}

/// Turns settings of the pod into settings of its container, so that they do not apply to the others.
fn scope_to_container(draft: &mut Draft) {
    let take = |parent: &mut Value, map: &str, key: &str| parent.get_mut(map)?.as_object_mut()?.shift_remove(key);
    for key in ["seccompProfile", "appArmorProfile"] {
        if let Some(profile) = take(&mut draft.pod, "securityContext", key) {
            draft.container["securityContext"][key] = profile;
        }
    }
    if let Some(Value::String(user)) = take(&mut draft.metadata, "annotations", IMAGE_USER) {
        draft.annotate_container(annotations::IMAGE_USERS, &user);
    }
}
