//! The slow steps before a container: sandbox, network, files. Each is one async function that owns nothing.

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use skiff_api::handlers::HANDLERS;
use skiff_runtime::{Pod as RuntimePod, private};

use crate::context::{Context, now_ms};
use crate::desired::Desired;
use crate::life::addresses::Addresses;
use crate::spec::admit;
use crate::spec::critical::is_static;
use crate::spec::fields::Situation;
use crate::spec::huge_pages;
use crate::spec::translate::{PodPaths, host_ports, identity, pod_spec};
use crate::steps::{linger, mounts, sizes, volume_files};
use crate::storage::atomic;
use crate::storage::files;
use crate::storage::fs_group::give;
use crate::storage::projection::{self, Sources, fs_group};
use crate::storage::volumes::{self, Content, Place, Places};

/// Part of a token's life after which a new one is got: four fifths, as the kubelet does.
const TOKEN_FRESH: (u64, u64) = (4, 5);

/// Why there is no sandbox: the event's reason, and a sentence.
pub type SandboxError = (&'static str, String);

/// Makes namespaces and wires them. A failure leaves nothing but volumes that are mounted, for the next attempt.
pub async fn sandbox(
    ctx: &Context,
    pod: &Pod,
    paths: &PodPaths,
) -> Result<(RuntimePod, Option<Vec<IpAddr>>), SandboxError> {
    let fail = |why: String| ("FailedCreatePodSandBox", format!("Failed to create pod sandbox: {why}"));
    has_handler(ctx, pod).await.map_err(fail)?;
    let level = ctx.now();
    let places = volumes::places(pod, ctx.places(&paths.volumes(), &level))
        .map_err(|why| ("FailedMount", format!("MountVolume.SetUp failed: {why}")))?;
    mounts::set_up(ctx, pod, &places).await.map_err(|why| ("FailedMount", why))?;
    let unprepared = |why| ("FailedPrepareDynamicResources", format!("Failed to prepare dynamic resources: {why}"));
    ctx.deps.claims.prepare(pod).await.map_err(unprepared)?;
    let hostname = files::hostname(pod, &ctx.config.node_name);
    let kernel_name = files::kernel_hostname(pod, &hostname, &ctx.config.cluster_domain).map_err(fail)?;
    let mut spec = pod_spec(pod, &kernel_name, &places, ctx.config.pod_pids_max);
    spec.user_ranges = admit::has_own_users(pod).then(|| ctx.config.user_ranges.clone());
    spec.resources.huge_pages = huge_pages::limits(pod, None, ctx.deps.runtime.huge_pages());
    let host_network = spec.host_network;
    let made = ctx.deps.runtime.create_pod(spec).await.map_err(|error| fail(error.to_string()))?;
    if host_network {
        return Ok((made, None));
    }
    match attach(ctx, pod, &made).await {
        Ok(ip) => Ok((made, Some(ip))),
        Err(error) => {
            let _ = ctx.deps.network.detach(identity(pod).uid).await;
            let _ = made.delete().await;
            Err(fail(format!("attach the pod to the network: {error}")))
        }
    }
}

/// Whether this node's runtime is what the pod's RuntimeClass asks for.
async fn has_handler(ctx: &Context, pod: &Pod) -> Result<(), String> {
    let class = pod.spec.as_ref().and_then(|spec| spec.runtime_class_name.clone());
    let Some(class) = class.filter(|class| !class.is_empty()) else { return Ok(()) };
    let handler = ctx.deps.classes.handler(class).await?;
    if HANDLERS.contains(&handler.as_str()) {
        return Ok(());
    }
    let known = HANDLERS.join(", ");
    Err(format!("failed to get sandbox runtime: no runtime for {handler:?} is configured; there are {known}"))
}

/// Removes what a sandbox that was given up half made has left, so that it can be made anew.
pub async fn clear(ctx: &Context, pod: &Pod) {
    let uid = identity(pod).uid;
    if let Some(left) = ctx.deps.runtime.recover_pod(&uid).await
        && let Err(error) = left.pod.delete().await
    {
        tracing::warn!(pod = %uid, "removing what is left of a sandbox: {error}");
    }
    let _ = ctx.deps.network.detach(uid).await;
}

/// Wires a pod; once more after the agent came back, which must not hurt.
pub async fn attach(ctx: &Context, pod: &Pod, made: &RuntimePod) -> Result<Vec<IpAddr>, String> {
    let netns = made.netns_path().map_err(|error| error.to_string())?;
    ctx.deps
        .network
        .attach(identity(pod), netns, host_ports(pod), crate::spec::bandwidth::of(pod)?)
        .await
        .map_err(String::from)
}

/// Removes processes, namespaces and wires.
pub async fn tear_down(ctx: &Context, pod: &Pod, made: Option<RuntimePod>) -> Result<(), String> {
    let is_wired = pod.spec.as_ref().is_none_or(|spec| spec.host_network != Some(true));
    if let Some(made) = made {
        if is_wired {
            linger::until_delivered(&made).await;
        }
        made.delete().await.map_err(|error| error.to_string())?;
    }
    if is_wired {
        ctx.deps.network.detach(identity(pod).uid).await?;
    }
    mounts::tear_down(ctx, pod).await
}

/// Writes everything that Skiff writes into a pod's volumes, and the pod's own small files. Gives the time at which a
/// token wants to be renewed (`u64::MAX` for never). `first`: no container has run in this sandbox yet.
pub async fn files(
    ctx: &Arc<Context>,
    pod: &Arc<Pod>,
    made: &RuntimePod,
    ip: Option<&Addresses>,
    paths: &PodPaths,
    first: bool,
) -> Result<u64, String> {
    // An agent that has just begun finds its pods before it hears what they read. The level ends with the agent.
    let _ = ctx.desired.clone().wait_for(|level| level.synced || is_static(pod)).await;
    let mut tokens = BTreeMap::new();
    let mut renew_ms = u64::MAX;
    for request in projection::token_requests(pod) {
        let key = (request.audience.clone(), request.expiration_seconds);
        if tokens.contains_key(&key) {
            continue;
        }
        let life_ms = (request.expiration_seconds.max(0) as u64).saturating_mul(1000);
        let token = ctx
            .deps
            .tokens
            .service_account_token(request)
            .await
            .map_err(|error| format!("get a service account token: {error}"))?;
        tokens.insert(key, token);
        renew_ms = renew_ms.min(now_ms().saturating_add(life_ms / TOKEN_FRESH.1 * TOKEN_FRESH.0));
    }
    let texts = small_files(ctx, pod, ip);
    let sized = sizes::enforce(ctx, pod, first);
    let (pod, made, paths, ctx) = (pod.clone(), made.clone(), paths.clone(), ctx.clone());
    let (desired, situation, capacity) = (ctx.now(), ctx.situation(ip), ctx.config.capacity);
    let written = tokio::task::spawn_blocking(move || {
        write_small(&paths.dir, &texts)?;
        let sources = Sources { pod: &pod, desired: &desired, situation: &situation, node: capacity, tokens: &tokens };
        let own = paths.volumes();
        let at = ctx.places(&own, &desired);
        volume_files::write(&sources, &made, at, first)?;
        if first { give_volumes(&pod, &desired, at) } else { Ok(()) }
    });
    written.await.map_err(|error| format!("writing files ended: {error}"))??;
    sized.await;
    Ok(renew_ms)
}

type Texts = Vec<(&'static str, String)>;

fn small_files(ctx: &Context, pod: &Pod, ip: Option<&Addresses>) -> Texts {
    let config = &ctx.config;
    let situation: Situation = ctx.situation(ip);
    let hostname = files::hostname(pod, &config.node_name);
    let host_file = fs::read_to_string("/etc/hosts").unwrap_or_default();
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let spec = pod.spec.clone().unwrap_or_default();
    let resolver = files::resolver(&spec, namespace, &config.cluster_dns, &config.cluster_domain, &ctx.host_resolver());
    vec![
        ("hosts", files::hosts(pod, &hostname, &config.cluster_domain, &situation.pod_ips, &host_file)),
        ("hostname", format!("{hostname}\n")),
        ("resolv.conf", resolver.text()),
    ]
}

fn write_small(dir: &Path, texts: &Texts) -> Result<(), String> {
    private::dir(dir).map_err(|error| format!("make {}: {error}", dir.display()))?;
    for (name, text) in texts {
        let file = dir.join(name);
        // In place: a running container has this very file mounted.
        if atomic::has_content(&file, text.as_bytes()) {
            continue;
        }
        let written =
            fs::write(&file, text).and_then(|()| fs::set_permissions(&file, PermissionsExt::from_mode(0o644)));
        written.map_err(|error| format!("write {}: {error}", file.display()))?;
    }
    Ok(())
}

/// Once only, and not under another pod: a program that runs may take the group's rights away again, and insist on that.
fn give_volumes(pod: &Pod, level: &Desired, at: Places<'_>) -> Result<(), String> {
    let Some(group) = fs_group(pod) else { return Ok(()) };
    let context = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref());
    let policy = context.and_then(|context| context.fs_group_change_policy.as_deref());
    let lasts = |place: &Place| matches!(place.content, Content::Kept | Content::Local(_)) && !place.read_only;
    let runs = |other: &&Arc<Pod>| other.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Running");
    let others = level.pods.values().filter(runs).filter(|other| other.metadata.uid != pod.metadata.uid);
    let in_use: Vec<Place> = others.flat_map(|other| volumes::places(other, at).unwrap_or_default()).collect();
    let is_free = |place: &Place| !in_use.iter().any(|used| used.path == place.path);
    volumes::places(pod, at)?.into_iter().filter(lasts).filter(is_free).try_for_each(|place| {
        let told =
            |error| format!("MountVolume.SetUp failed for volume {:?} : give it to the fsGroup: {error}", place.name);
        give(&place.path, group, policy).map_err(told)
    })
}

/// Whether a pod has volumes whose content or size follows objects.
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
