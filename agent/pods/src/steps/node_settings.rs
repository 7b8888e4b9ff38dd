//! Adds node-specific settings to a container spec: limits, huge pages, the AppArmor profile and devices.

use crate::context::Context;
use crate::huge_pages;
use crate::life::restart::is_sidecar;
use crate::spec::apparmor;
use crate::spec::resources::amount;
use crate::spec::translate::identity;
use crate::volumes::mount_options;
use k8s_openapi::api::core::v1::{Container, Pod};
use skiff_devices::DeviceOwner;
use skiff_devices::cdi::{self, Edits};
use skiff_runtime::apparmor::{DEFAULT, UNCONFINED, ensure_loaded, is_enabled, is_installed};
use skiff_runtime::{ContainerSpec, Device, Hook, Mount, Pod as RuntimePod};

/// Adds log limits, memory throttling, huge page limits and the AppArmor profile.
pub async fn confine(
    ctx: &Context,
    pod: &Pod,
    sandbox: &RuntimePod,
    container: &Container,
    spec: &mut ContainerSpec,
) -> Result<(), String> {
    let bounds = ctx.config.bounds;
    if let Some(log) = &mut spec.log {
        log.max_bytes = bounds.log_bytes;
        log.max_files = bounds.log_files;
    }

    let resources = container.resources.clone().unwrap_or_default();
    spec.resources.memory_high_bytes = bounds.memory_high_bytes(&resources, ctx.config.capacity);
    spec.resources.huge_pages = huge_pages::limits(pod, Some(container), ctx.deps.runtime.huge_pages());

    // A pod created before AppArmor support gets no default profile.
    let is_default_for_all = sandbox.supports_apparmor() && is_enabled() && is_installed(DEFAULT);
    let profile = apparmor::profile(pod, container, spec.security.privileged, is_default_for_all)?;
    spec.security.apparmor_profile = profile.map(Into::into);

    // The container waits for a missing profile, where a failed start would count as a run.
    if let Some(name) = profile.filter(|name| *name != UNCONFINED).map(str::to_owned) {
        let loaded = tokio::task::spawn_blocking(move || ensure_loaded(&name)).await;
        loaded.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// Adds the edits from device plugins and DRA drivers. The container's own variables and mounts take precedence.
pub async fn devices(ctx: &Context, pod: &Pod, container: &Container, spec: &mut ContainerSpec) -> Result<(), String> {
    let mut names = allocate_plugin_devices(ctx, pod, container, spec).await?;
    for claim in container.resources.iter().flat_map(|resources| resources.claims.iter().flatten()) {
        names.extend(ctx.deps.claims.cdi_names(
            &identity(pod).uid,
            &claim.name,
            claim.request.as_deref().unwrap_or_default(),
        ));
    }
    if names.is_empty() {
        return Ok(());
    }

    let dirs = ctx.config.cdi_dirs.clone();
    let resolved =
        tokio::task::spawn_blocking(move || cdi::resolve(&dirs, &names)).await.map_err(|error| error.to_string())??;
    resolved.into_iter().try_for_each(|edits| edit(container, edits, spec))?;
    // Parent mounts must precede nested ones.
    spec.mounts.sort_by_key(|mount| std::path::Path::new(&mount.target).components().count());
    Ok(())
}

fn edit(container: &Container, edits: Edits, spec: &mut ContainerSpec) -> Result<(), String> {
    for variable in &edits.env {
        let (name, value) =
            variable.split_once('=').ok_or_else(|| format!("the CDI variable {variable:?} is not NAME=VALUE"))?;
        if container.env.iter().flatten().all(|variable| variable.name != name) {
            spec.env.push((name.into(), value.into()));
        }
    }

    for device_mount in edits.mounts {
        let mut mount = Mount {
            source: device_mount.host_path.into(),
            target: device_mount.container_path,
            default_devices: true,
            ..Mount::default()
        };
        if let [option, ..] = mount_options::apply(&device_mount.options, &mut mount)[..] {
            return Err(format!(
                "the CDI mount at {} has the option {option}, which this node does not support",
                mount.target
            ));
        }
        if spec.mounts.iter().all(|existing| existing.target != mount.target) {
            spec.mounts.push(mount);
        }
    }

    for node in edits.device_nodes {
        let [read, write] = ['r', 'w'].map(|letter| node.permissions.is_empty() || node.permissions.contains(letter));
        spec.devices.retain(|other| other.target != node.path);
        spec.devices.push(Device { source: node.source()?, target: node.path, read, write });
    }

    for cdi::Hook { hook_name, path, args, env, timeout } in edits.hooks {
        let stage = skiff_json::from_value(hook_name.into())
            .map_err(|error| format!("the CDI hook {} has an invalid hookName: {error}", path.display()))?;
        spec.hooks.push(Hook { stage, path, args, env, timeout_seconds: timeout });
    }

    // The CDI specification excludes GID 0.
    spec.security.groups.extend(edits.additional_gids.into_iter().filter(|gid| *gid != 0));
    Ok(())
}

/// Allocates device plugin resources, and returns their CDI device names.
async fn allocate_plugin_devices(
    ctx: &Context,
    pod: &Pod,
    container: &Container,
    spec: &mut ContainerSpec,
) -> Result<Vec<String>, String> {
    let mut names = Vec::new();
    let Some(limits) = container.resources.as_ref().and_then(|resources| resources.limits.as_ref()) else {
        return Ok(names);
    };

    let init = pod.spec.as_ref().and_then(|spec| spec.init_containers.as_deref()).unwrap_or_default();
    let is_init = init.iter().any(|other| other.name == container.name) && !is_sidecar(container);
    let owner = DeviceOwner { pod: identity(pod).uid, container: container.name.clone(), is_init };

    for resource in limits.keys() {
        let Some(count @ 1..) = amount(Some(limits), resource) else { continue };
        let allocation = ctx.deps.devices.allocate(&owner, resource, count as usize).await;
        let Some(allocation) = allocation.map_err(|reason| format!("cannot allocate {resource}: {reason}"))? else {
            continue;
        };

        names.extend(cdi::device_names(&allocation));
        let is_set_by_container = |name: &String| container.env.iter().flatten().any(|variable| variable.name == *name);
        spec.env.extend(allocation.envs.into_iter().filter(|(name, _)| !is_set_by_container(name)));
        for mount in allocation.mounts {
            let source = mount.host_path.into();
            let target = mount.container_path;
            if spec.mounts.iter().all(|existing| existing.target != target) {
                spec.mounts.push(Mount {
                    source,
                    target,
                    read_only: mount.read_only,
                    default_devices: true,
                    ..Mount::default()
                });
            }
        }
        spec.devices.extend(allocation.devices.into_iter().map(|file| Device {
            source: file.host_path.into(),
            target: file.container_path,
            read: file.permissions.contains('r'),
            write: file.permissions.contains('w'),
        }));
    }
    Ok(names)
}
