//! Stateless setup steps that precede container start: sandbox, network and files.

use crate::context::{Context, now_ms};
use crate::data::kept_layers;
use crate::desired::DesiredState;
use crate::huge_pages;
use crate::life::addresses::PodIps;
use crate::logging::{spawn_blocking_step, spawn_step};
use crate::metrics;
use crate::spec::admit;
use crate::spec::critical::is_static;
use crate::spec::docker;
use crate::spec::fields::DownwardContext;
use crate::spec::translate::{PodPaths, host_ports, identity, pod_spec};
use crate::steps::{linger, mounts, sizes, volume_files};
use crate::storage::atomic;
use crate::storage::etc_files;
use crate::storage::exposed;
use crate::storage::fs_group::apply_fs_group_to_dir;
use crate::storage::kept_files;
use crate::storage::projection::{self, Sources, fs_group};
use crate::volumes::{self, ResolvedVolume, VolumeContent, VolumeRoots};
use k8s_openapi::api::core::v1::Pod;
use skiff_objects::handlers::HANDLERS;
use skiff_runtime::{Pod as RuntimePod, private};
use skiff_volumes::log_if_slow;
use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use tokio_util::task::AbortOnDropHandle;

/// The event reason and message of a sandbox failure.
pub type SandboxError = (&'static str, String);

/// Creates the sandbox and attaches it to the network. After a failure only mounted volumes remain, for the next
/// attempt.
pub async fn sandbox(
    ctx: &Context,
    pod: &Pod,
    paths: &PodPaths,
    state: &DesiredState,
) -> Result<(RuntimePod, Option<Vec<IpAddr>>), SandboxError> {
    let fail = |reason: String| ("FailedCreatePodSandBox", format!("Failed to create pod sandbox: {reason}"));
    check_runtime_handler(ctx, pod).await.map_err(fail)?;

    let volumes = volumes::resolve_all(pod, ctx.places(&paths.volumes(), state))
        .map_err(|reason| ("FailedMount", format!("MountVolume.SetUp failed: {reason}")))?;
    mounts::set_up(ctx, pod, &volumes).await.map_err(|reason| ("FailedMount", reason))?;
    let claim_error =
        |reason| ("FailedPrepareDynamicResources", format!("Failed to prepare dynamic resources: {reason}"));
    log_if_slow("the DRA drivers to prepare the pod's claims", ctx.deps.claims.prepare(pod))
        .await
        .map_err(claim_error)?;

    let hostname = etc_files::hostname(pod, &ctx.config.node_name);
    let kernel_name = etc_files::kernel_hostname(pod, &hostname, &ctx.config.cluster_domain).map_err(fail)?;
    let mut spec = pod_spec(pod, &kernel_name, &volumes, ctx.config.pod_pids_max);
    spec.user_ranges = admit::has_user_namespace(pod).then(|| ctx.config.user_ranges.clone());
    spec.resources.huge_pages = huge_pages::limits(pod, None, ctx.deps.runtime.huge_pages());
    let host_network = spec.host_network;

    let restore_error = |error: std::io::Error| fail(format!("restore the containers' files: {error}"));
    let layers = log_if_slow("the previous pod's files", kept_layers::claim(ctx, pod)).await.map_err(restore_error)?;
    let runtime_pod = metrics::runtime("run_podsandbox", ctx.deps.runtime.create_pod(spec))
        .await
        .map_err(|error| fail(error.to_string()))?;
    if let Some(Err(error)) = layers.map(|dir| std::os::unix::fs::symlink(dir, kept_files::root(&runtime_pod))) {
        runtime_pod.delete().await.map_err(|error| fail(error.to_string()))?;
        return Err(restore_error(error));
    }

    if host_network {
        return Ok((runtime_pod, None));
    }
    match log_if_slow("the pod's network interface", attach(ctx, pod, &runtime_pod)).await {
        Ok(ip) => Ok((runtime_pod, Some(ip))),
        Err(error) => {
            let _ = ctx.deps.network.detach(identity(pod).uid).await;
            let _ = runtime_pod.delete().await;
            Err(fail(format!("attach the pod to the network: {error}")))
        }
    }
}

/// Checks that this node supports the pod's RuntimeClass handler.
async fn check_runtime_handler(ctx: &Context, pod: &Pod) -> Result<(), String> {
    let class = pod.spec.as_ref().and_then(|spec| spec.runtime_class_name.clone());
    let Some(class) = class.filter(|class| !class.is_empty()) else { return Ok(()) };
    let handler = ctx.deps.classes.handler(class).await.map_err(|error| error.to_string())?;
    if HANDLERS.contains(&handler.as_str()) {
        return Ok(());
    }
    let available = HANDLERS.join(", ");
    Err(format!("failed to get sandbox runtime: no runtime for {handler:?} is configured; available: {available}"))
}

/// Removes the remains of a partly created sandbox, so that creation can be retried.
pub async fn clear(ctx: &Context, pod: &Pod) {
    let uid = identity(pod).uid;
    if let Some(leftover) = ctx.deps.runtime.recover_pod(&uid).await
        && let Err(error) = leftover.pod.delete().await
    {
        tracing::warn!("cleaning up a leftover sandbox: {error}");
    }
    let _ = ctx.deps.network.detach(uid).await;
}

/// Attaches a pod to the network. Idempotent, because it is repeated after an agent restart.
pub async fn attach(ctx: &Context, pod: &Pod, runtime_pod: &RuntimePod) -> Result<Vec<IpAddr>, String> {
    let netns = runtime_pod.netns_path().map_err(|error| error.to_string())?;
    let network = &ctx.deps.network;
    let attaching = network.attach(identity(pod), netns.clone(), host_ports(pod), crate::spec::bandwidth::of(pod)?);
    let ips = attaching.await.map_err(|error| error.to_string())?;

    let dns_ip = ctx.config.cluster_dns.iter().find_map(|ip| ip.parse().ok().filter(IpAddr::is_ipv4));
    if docker::has_docker_network(pod)
        && let Some((pod_ip, dns_ip)) = ips.iter().copied().find(IpAddr::is_ipv4).zip(dns_ip)
        && let Err(error) = network.add_docker_resolver(netns, pod_ip, dns_ip).await
    {
        // Most programs use resolv.conf, so the pod runs without it.
        ctx.event(pod, None, true, "NoDockerResolver", format!("127.0.0.11 does not resolve names: {error}")).await;
    }
    Ok(ips)
}

/// Removes the pod's processes, namespaces and network attachment.
pub async fn tear_down(ctx: &Context, pod: &Pod, runtime_pod: Option<RuntimePod>) -> Result<(), String> {
    let has_pod_network = pod.spec.as_ref().is_none_or(|spec| spec.host_network != Some(true));
    if let Some(runtime_pod) = runtime_pod {
        if has_pod_network {
            linger::until_delivered(&runtime_pod).await;
        }
        let deleting = log_if_slow("the pod's processes to exit", runtime_pod.delete());
        metrics::runtime("stop_podsandbox", deleting).await.map_err(|error| error.to_string())?;
    }

    if has_pod_network {
        ctx.deps.network.detach(identity(pod).uid).await.map_err(|error| error.to_string())?;
    }

    ctx.running.release(pod);
    mounts::tear_down(ctx, pod).await
}

/// A pod's tokens by audience and lifetime, and the time of their next renewal.
type Tokens = (BTreeMap<(String, i64), String>, u64);
/// A request for a pod's tokens that is in flight.
pub type TokenTask = AbortOnDropHandle<Result<Tokens, String>>;

/// Requests the pod's tokens ahead of [`files`].
pub fn request_tokens(ctx: &Arc<Context>, pod: &Arc<Pod>) -> TokenTask {
    let ctx = ctx.clone();
    let pod = pod.clone();
    AbortOnDropHandle::new(spawn_step(async move { tokens(&ctx, &pod).await }))
}

async fn tokens(ctx: &Context, pod: &Pod) -> Result<Tokens, String> {
    let mut tokens = BTreeMap::new();
    let mut renew_ms = u64::MAX;
    for request in projection::token_requests(pod) {
        let key = (request.audience.clone(), request.expiration_seconds);
        if tokens.contains_key(&key) {
            continue;
        }

        let lifetime_ms = (request.expiration_seconds.max(0) as u64).saturating_mul(1000);
        let token = ctx
            .deps
            .tokens
            .service_account_token(request)
            .await
            .map_err(|error| format!("get a service account token: {error}"))?;
        renew_ms = renew_ms.min(super::token_renewal::renew_at_ms(&token, lifetime_ms, now_ms()));
        tokens.insert(key, token);
    }
    Ok((tokens, renew_ms))
}

/// Writes the pod's projected volumes and `/etc` files. Returns the time of the next token renewal, or `u64::MAX`.
/// `is_first` means that no container has run in this sandbox yet. A failed `prefetched` request is repeated.
pub async fn files(
    ctx: &Arc<Context>,
    pod: &Arc<Pod>,
    runtime_pod: &RuntimePod,
    ip: Option<&PodIps>,
    paths: &PodPaths,
    is_first: bool,
    prefetched: Option<TokenTask>,
) -> Result<u64, String> {
    // A restarted agent finds its pods before it receives the objects that they reference. The channel closes when the
    // agent stops.
    let _ = ctx.desired.clone().wait_for(|state| state.synced || is_static(pod)).await;

    let prefetched = match prefetched {
        Some(task) => task.await.ok().and_then(Result::ok).filter(|(_, renew_ms)| *renew_ms > now_ms()),
        None => None,
    };
    let (tokens, renew_ms) = match prefetched {
        Some(tokens) => tokens,
        None => tokens(ctx, pod).await?,
    };

    let contents = render_etc_files(ctx, pod, ip);
    let enforce_sizes = sizes::enforce(ctx, pod, is_first);
    let pod = pod.clone();
    let runtime_pod = runtime_pod.clone();
    let paths = paths.clone();
    let ctx = ctx.clone();
    let desired = ctx.now();
    let downward_context = ctx.situation(ip);
    let capacity = ctx.config.capacity;
    let written = spawn_blocking_step(move || {
        write_etc_files(&paths.dir, &contents)?;
        let sources =
            Sources { pod: &pod, desired: &desired, situation: &downward_context, node: capacity, tokens: &tokens };
        let volumes_dir = paths.volumes();
        let roots = ctx.places(&volumes_dir, &desired);
        volume_files::write(&sources, &runtime_pod, roots, is_first)?;

        let volumes = volumes::resolve_all(&pod, roots).unwrap_or_default();
        if ctx.config.exposes_volumes
            && let Err(error) = exposed::add_pod(roots.kubelet, &identity(&pod).uid, &paths.dir)
        {
            tracing::warn!("backup tools will not find this pod in the kubelet directory: {error}");
        }
        for volume in volumes.iter().filter(|_| ctx.config.exposes_volumes) {
            if let Err(error) = exposed::add(&pod, &paths.dir, volume, roots) {
                tracing::warn!(volume = %volume.path.display(), "backup tools will not find this volume: {error}");
            }
        }

        if is_first { apply_fs_group(&pod, &desired, roots) } else { Ok(()) }
    });

    log_if_slow("the file systems of the pod's volumes", written)
        .await
        .map_err(|error| format!("the file writing task failed: {error}"))??;
    enforce_sizes.await;
    Ok(renew_ms)
}

type EtcFiles = Vec<(&'static str, String)>;

fn render_etc_files(ctx: &Context, pod: &Pod, ip: Option<&PodIps>) -> EtcFiles {
    let config = &ctx.config;
    let downward_context: DownwardContext = ctx.situation(ip);
    let hostname = etc_files::hostname(pod, &config.node_name);
    let host_file = fs::read_to_string("/etc/hosts").unwrap_or_default();
    let resolver = etc_files::resolver(pod, &config.cluster_dns, &config.cluster_domain, &ctx.host_resolver());
    let hosts = etc_files::hosts(pod, &hostname, &config.cluster_domain, &downward_context.pod_ips, &host_file);

    vec![
        ("hosts", hosts + &etc_files::node_hosts(pod, &downward_context.host_ips)),
        ("hostname", format!("{hostname}\n")),
        ("resolv.conf", resolver.text()),
    ]
}

fn write_etc_files(dir: &Path, contents: &EtcFiles) -> Result<(), String> {
    private::dir(dir).map_err(|error| format!("create {}: {error}", dir.display()))?;
    for (name, text) in contents {
        let file = dir.join(name);
        // Write in place, because a running container has this file bind-mounted.
        if atomic::has_content(&file, text.as_bytes()) {
            continue;
        }
        let written =
            fs::write(&file, text).and_then(|()| fs::set_permissions(&file, PermissionsExt::from_mode(0o644)));
        written.map_err(|error| format!("write {}: {error}", file.display()))?;
    }
    Ok(())
}

/// Applies `fsGroup` to persistent volumes. This happens only once, and not while another pod uses the volume, because
/// a running program may depend on stricter permissions.
fn apply_fs_group(pod: &Pod, state: &DesiredState, roots: VolumeRoots<'_>) -> Result<(), String> {
    let Some(group) = fs_group(pod) else { return Ok(()) };
    let context = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref());
    let policy = context.and_then(|context| context.fs_group_change_policy.as_deref());

    let is_writable_persistent = |volume: &ResolvedVolume| {
        matches!(volume.content, VolumeContent::Persistent | VolumeContent::Local(_)) && !volume.read_only
    };

    let is_running =
        |other: &&Arc<Pod>| other.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Running");
    let others = state.pods.values().filter(is_running).filter(|other| other.metadata.uid != pod.metadata.uid);
    let in_use: Vec<ResolvedVolume> =
        others.flat_map(|other| volumes::resolve_all(other, roots).unwrap_or_default()).collect();
    let is_unused = |volume: &ResolvedVolume| !in_use.iter().any(|used| used.path == volume.path);

    volumes::resolve_all(pod, roots)?.into_iter().filter(is_writable_persistent).filter(is_unused).try_for_each(
        |volume| {
            let setup_error =
                |error| format!("MountVolume.SetUp failed for volume {:?} : apply fsGroup: {error}", volume.name);
            apply_fs_group_to_dir(&volume.path, group, policy).map_err(setup_error)
        },
    )
}

/// Whether the content or size of any of the pod's volumes depends on API objects.
pub fn follows_objects(pod: &Pod) -> bool {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.into_iter().any(|volume| {
        volume.config_map.is_some()
            || volume.secret.is_some()
            || volume.projected.is_some()
            || volume.downward_api.is_some()
            || volumes::claim(pod, volume).is_some()
    })
}
