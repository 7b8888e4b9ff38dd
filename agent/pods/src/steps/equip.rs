//! What a container gets of this very node, which its object alone does not say: bounds, huge pages, an AppArmor profile, devices.

use k8s_openapi::api::core::v1::{Container, Pod};
use skiff_devices::Holder;
use skiff_runtime::{ContainerSpec, Device, Mount, Pod as RuntimePod};

use crate::context::Context;
use crate::life::restart::is_sidecar;
use crate::spec::apparmor::{self, Wish};
use crate::spec::huge_pages;
use crate::spec::resources::amount;
use crate::spec::translate::identity;

/// Adds what the container is held to.
pub fn confine(
    ctx: &Context,
    pod: &Pod,
    made: &RuntimePod,
    container: &Container,
    spec: &mut ContainerSpec,
) -> Result<(), String> {
    let bounds = ctx.config.bounds;
    if let Some(log) = &mut spec.log {
        (log.max_bytes, log.max_files) = (bounds.log_bytes, bounds.log_files);
    }
    let given = container.resources.clone().unwrap_or_default();
    spec.resources.memory_high_bytes = bounds.memory_high_bytes(&given, ctx.config.capacity);
    spec.resources.huge_pages = huge_pages::limits(pod, Some(container), ctx.deps.runtime.huge_pages());
    let wish = apparmor::wish(pod, container);
    // A pod from before an upgrade goes on as it began.
    if wish != Wish::Unsaid || made.knows_apparmor() {
        spec.security.apparmor_profile =
            apparmor::profile(wish, spec.security.privileged, apparmor::loaded().as_deref())?;
    }
    Ok(())
}

/// Adds what plugins say that it needs for its devices. Its own variables and mounts count before theirs.
pub async fn devices(ctx: &Context, pod: &Pod, container: &Container, spec: &mut ContainerSpec) -> Result<(), String> {
    let Some(limits) = container.resources.as_ref().and_then(|resources| resources.limits.as_ref()) else {
        return Ok(());
    };
    let init = pod.spec.as_ref().and_then(|spec| spec.init_containers.as_deref()).unwrap_or_default();
    let is_init = init.iter().any(|one| one.name == container.name) && !is_sidecar(container);
    let holder = Holder { pod: identity(pod).uid, container: container.name.clone(), is_init };
    for resource in limits.keys() {
        let Some(count @ 1..) = amount(Some(limits), resource) else { continue };
        let given = ctx.deps.devices.give(&holder, resource, count as usize).await;
        let Some(given) = given.map_err(|why| format!("cannot allocate {resource}: {why}"))? else { continue };
        let is_own = |name: &String| container.env.iter().flatten().any(|own| own.name == *name);
        spec.env.extend(given.envs.into_iter().filter(|(name, _)| !is_own(name)));
        for mount in given.mounts {
            let (source, target) = (mount.host_path.into(), mount.container_path);
            if spec.mounts.iter().all(|own| own.target != target) {
                spec.mounts.push(Mount {
                    source,
                    target,
                    read_only: mount.read_only,
                    default_devices: true,
                    ..Mount::default()
                });
            }
        }
        spec.devices.extend(given.devices.into_iter().map(|file| Device {
            source: file.host_path.into(),
            target: file.container_path,
            read: file.permissions.contains('r'),
            write: file.permissions.contains('w'),
        }));
    }
    Ok(())
}
