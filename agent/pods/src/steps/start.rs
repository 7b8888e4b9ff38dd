//! Starts one container: image, environment, process and post-start hook.

use crate::context::Context;
use crate::kept_logs::store::LogFile;
use crate::life::addresses::PodIps;
use crate::life::lease;
use crate::life::observed::public_id;
use crate::logging;
use crate::metrics;
use crate::probes::check::{CheckFailure, ProbeCheck};
use crate::probes::http::HttpGet;
use crate::probes::target::ProbeTarget;
use crate::spec::admit;
use crate::spec::critical::is_static;
use crate::spec::docker;
use crate::spec::env::{environment, references_objects};
use crate::spec::original;
use crate::spec::seccomp;
use crate::spec::translate::container_id;
use crate::spec::translate::{ContainerInputs, PodPaths, identity};
use crate::steps::pull::{ImagePull, peer_summary};
use crate::steps::{copy_up, node_settings};
use crate::storage::kept_files;
use crate::traits::{EnsuredImage, PullPolicy};
use crate::volumes::{self, ResolvedVolume, VolumeContent};
use k8s_openapi::api::core::v1::{Container, LifecycleHandler, Pod};
use skiff_compose_proto::annotations::{IMAGE_IDS, INSPECT_COMMAND};
use skiff_objects::messages;
use skiff_runtime::image::ImageName;
use skiff_runtime::{ContainerSpec, Pod as RuntimePod};
use skiff_volumes::log_if_slow;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

/// How long a pod waits for its fencing lease before an event reports it.
const LEASE_WARNING_DELAY: Duration = Duration::from_secs(5);
/// How long a container waits for the variables of Services while the agent reaches no server.
const SERVICES_TIMEOUT: Duration = Duration::from_secs(5);

/// The context for starting a container.
#[derive(Clone)]
pub struct ContainerStarter {
    pub ctx: Arc<Context>,
    pub pod: Arc<Pod>,
    pub paths: PodPaths,
    pub sandbox: RuntimePod,
    pub ip: Option<PodIps>,
    /// The instance whose PID namespace to join (empty for none), or an error.
    pub processes_of: Result<String, String>,
    /// The image that it ran before a shutdown for which its pod has waited.
    pub resumed_image: Option<String>,
    /// Cancels the wait for an image.
    pub cancel: CancellationToken,
}

/// A successfully started container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Started {
    /// The image reference for the status.
    pub image_ref: String,
    /// The post-start hook failed: the container must be killed.
    pub hook_failure: Option<CheckFailure>,
}

/// The reason that a container did not start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StartError {
    /// The image is unavailable.
    Image {
        /// `ErrImagePull` and so on.
        reason: &'static str,
        message: String,
    },
    /// The spec references something that is missing or not allowed.
    Config(String),
    /// The spec requests a feature that the runtime lacks.
    Unsupported(String),
    /// The runtime could not run it.
    Run {
        /// The image reference for the status.
        image_ref: String,
        message: String,
    },
    /// The start was cancelled.
    Cancelled,
}

impl ContainerStarter {
    /// Starts an instance.
    pub async fn start(&self, container: &Container, attempt: u32) -> Result<Started, StartError> {
        self.wait_for_desired_state(container).await?;

        let image = container.image.clone().unwrap_or_default();
        let image = self.container_image(container, image).await?;
        if container.command.as_deref().is_some_and(|command| command == [INSPECT_COMMAND]) {
            let message =
                docker::describe_image(self.ctx.deps.runtime.images(), &image.id).map_err(StartError::Config)?;
            return Err(StartError::Run { image_ref: image.image_ref, message });
        }

        let started = self.run(container, attempt, &image).await;
        if let Err(StartError::Config(message) | StartError::Unsupported(message) | StartError::Run { message, .. }) =
            &started
        {
            self.ctx.event(&self.pod, Some(&container.name), true, "Failed", messages::state_event(message)).await;
        }
        started
    }

    /// A restarted agent finds its pods before it receives any object, and would take optional ones for absent. A
    /// container that references none must restart without a server too, so its wait is limited.
    async fn wait_for_desired_state(&self, container: &Container) -> Result<(), StartError> {
        if self.ctx.now().synced || is_static(&self.pod) {
            return Ok(());
        }

        let mut desired = self.ctx.desired.clone();
        // The channel closes when the agent stops.
        let synced = async { desired.wait_for(|state| state.synced).await.is_ok() };

        tokio::select! {
            true = log_if_slow("the cluster's state from a server", synced) => Ok(()),
            () = self.cancel.cancelled() => Err(StartError::Cancelled),
            () = tokio::time::sleep(SERVICES_TIMEOUT), if !references_objects(container) => {
                let message = "Starting without the variables of Services: the agent has not reached a server yet";
                self.event(container, true, "ServicesUnknown", message.into()).await;
                Ok(())
            }
        }
    }

    /// Ensures that the container's image is present. If the pod expects another image under the tag than the cached
    /// one, the tag is resolved again.
    async fn container_image(&self, container: &Container, name: String) -> Result<EnsuredImage, StartError> {
        let previous = docker::keeps_files(&self.pod).then(|| kept_files::image_id(&self.sandbox, container)).flatten();
        let is_present = |image: &String| self.ctx.deps.runtime.images().resolve(image).is_some();
        if let Some(local) = previous.clone().or(self.resumed_image.clone()).filter(is_present)
            && let Ok(image) = self.image(container, local, Some("Never")).await
        {
            return Ok(image);
        }

        // The layer is from another node, and the tag may have moved since.
        if let Some(reference) = previous.and_then(|_| kept_files::image_reference(&self.sandbox, container))
            && container.image_pull_policy.as_deref() != Some("Never")
            && let Ok(image) = self.image(container, reference, Some("IfNotPresent")).await
        {
            return Ok(image);
        }

        let policy = container.image_pull_policy.as_deref();
        if let Some(pinned) = original::image(&self.pod, container) {
            match self.image(container, pinned.clone(), policy).await {
                Err(StartError::Image { .. })
                    if original::may_use_tag(&self.pod, container, jiff::Timestamp::now()) =>
                {
                    let message = format!("Cannot get {pinned}, which the original pod ran; using {name:?} instead");
                    self.event(container, true, "OriginalImageUnavailable", message).await;
                }
                result => return result,
            }
        }

        let cached = self.image(container, name.clone(), policy).await?;
        let is_expected = docker::setting(&self.pod, IMAGE_IDS, &container.name).is_none_or(|id| id == cached.id);
        if is_expected || !cached.present || policy != Some("IfNotPresent") {
            return Ok(cached);
        }

        match self.image(container, name, Some("Always")).await {
            // An event has reported it. An outage of the registry must not stop a restart.
            Err(StartError::Image { .. }) => Ok(cached),
            result => result,
        }
    }

    /// Ensures that a container or volume image is present.
    async fn image(
        &self,
        container: &Container,
        image: String,
        policy: Option<&str>,
    ) -> Result<EnsuredImage, StartError> {
        let policy = pull_policy(policy, &image);
        let is_present = self.ctx.deps.runtime.images().resolve(&image).is_some();
        let will_pull = policy == PullPolicy::Always || (policy == PullPolicy::IfNotPresent && !is_present);
        // No pull is attempted for an invalid name.
        if will_pull && ImageName::parse(&image).is_ok() {
            self.event(container, false, "Pulling", format!("Pulling image {image:?}")).await;
        }

        let pull_started_at = Instant::now();
        let configs = self.ctx.now().pull_configs(&self.pod);
        let pull =
            ImagePull { ctx: &self.ctx, pod: &self.pod, container: &container.name, image: &image, policy, configs };
        let operation = format!("the pull of image {image:?}");
        let ensured = tokio::select! {
            ensured = metrics::runtime(if will_pull { "pull_image" } else { "image_status" }, log_if_slow(&operation, pull.run())) => ensured,
            () = self.cancel.cancelled() => return Err(StartError::Cancelled),
        };

        match ensured {
            Ok((ready_image, progress)) => {
                let message = if ready_image.present {
                    format!("Container image {image:?} already present on machine")
                } else {
                    format!(
                        "Successfully pulled image {image:?} in {:.0?}. Image size: {} bytes.{}",
                        pull_started_at.elapsed(),
                        ready_image.size_bytes,
                        peer_summary(progress)
                    )
                };
                self.event(container, false, "Pulled", message).await;
                Ok(ready_image)
            }
            Err(error) => {
                self.event(container, true, error.event(), error.to_string()).await;
                let summary = messages::state_event(error.reason());
                self.ctx.report_event(&self.pod, Some(&container.name), true, "Failed", summary).await;
                Err(StartError::Image { reason: error.reason(), message: error.to_string() })
            }
        }
    }

    /// Ensures that the container's image volumes are present.
    async fn volume_images(&self, container: &Container, volumes: &mut [ResolvedVolume]) -> Result<(), StartError> {
        for volume in volumes {
            let VolumeContent::Image(image) = &mut volume.content else { continue };
            if !container.volume_mounts.iter().flatten().any(|mount| mount.name == volume.name) {
                continue;
            }
            let mut declared = self.pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
            let source = declared.find(|spec| spec.name == volume.name).and_then(|spec| spec.image.as_ref());
            let policy = source.and_then(|source| source.pull_policy.as_deref());
            *image = self.image(container, image.clone(), policy).await?.id;
        }
        Ok(())
    }

    async fn run(&self, container: &Container, attempt: u32, image: &EnsuredImage) -> Result<Started, StartError> {
        let config = &self.ctx.config;
        admit::unsupported_container(&self.pod, container).map_err(StartError::Unsupported)?;

        let downward_context = self.ctx.situation(self.ip.clone().or(self.ctx.host_ips()).as_ref());
        let env = environment(&self.pod, container, &self.ctx.now(), &downward_context, config.capacity)
            .map_err(StartError::Config)?;

        let volumes_dir = self.paths.volumes();
        let desired = self.ctx.now();
        let mut volumes =
            volumes::resolve_all(&self.pod, self.ctx.places(&volumes_dir, &desired)).map_err(StartError::Config)?;
        self.volume_images(container, &mut volumes).await?;

        let inputs = ContainerInputs {
            pod: &self.pod,
            container,
            attempt,
            image,
            env: &env,
            volumes: &volumes,
            paths: &self.paths,
            node: config.capacity,
            seccomp_default: config.bounds.seccomp_default,
        };
        let mut spec = inputs.spec().map_err(StartError::Config)?;
        self.add_node_settings(container, &mut spec).await?;
        spec.processes_of = self.processes_of.clone().map_err(StartError::Config)?;

        let run_error = |message: String| StartError::Run { image_ref: image.image_ref.clone(), message };
        // A container that continues with its files has filled its volumes, and may have emptied them since.
        if !docker::keeps_files(&self.pod) || kept_files::image_id(&self.sandbox, container).is_none() {
            copy_up::fill(self.ctx.deps.runtime.images(), &self.pod, container, &image.id, &volumes)
                .await
                .map_err(run_error)?;
        }

        if let Some(expired_attempt) = attempt.checked_sub(2) {
            let name = container.name.clone();
            keep_logs(&self.ctx, &self.pod, &self.paths, move |file| {
                file.container == name && file.attempt <= expired_attempt
            })
            .await;
        }

        self.prepare_files(container, attempt).map_err(|error| run_error(error.to_string()))?;
        self.event(container, false, "Created", format!("Created container: {}", container.name)).await;
        let id = spec.id.clone();

        self.wait_for_lease().await?;
        if docker::keeps_files(&self.pod) {
            let restored = kept_files::attach(&self.sandbox, container, attempt, &image.id, &image.image_ref).await;
            restored.map_err(|error| run_error(format!("restore the container's files: {error}")))?;
        }

        let starting = log_if_slow("the container's mounts and process", self.sandbox.start_container(spec));
        if let Err(error) = metrics::runtime("start_container", starting).await {
            let _ = self.sandbox.remove_container(&id).await;
            return Err(match error {
                // The image was removed after the check, so it is pulled again.
                skiff_runtime::Error::NotFound { kind: "image", .. } => {
                    StartError::Image { reason: "ErrImagePull", message: error.to_string() }
                }
                error => run_error(error.to_string()),
            });
        }

        link_log(&self.ctx, &self.pod, &self.paths, &container.name, attempt);
        self.event(container, false, "Started", format!("Started container {}", container.name)).await;

        let mut started = Started { image_ref: image.image_ref.clone(), hook_failure: None };
        let hook = container.lifecycle.as_ref().and_then(|lifecycle| lifecycle.post_start.as_ref());
        if let Some(hook) = hook
            && let Err(reason) =
                run_hook(hook, container, &self.target(container, attempt), Duration::from_secs(3600)).await
        {
            report_hook_failure(&self.ctx, &self.pod, &container.name, "PostStartHook", hook, &reason).await;
            started.hook_failure = Some(reason);
        }
        Ok(started)
    }

    /// Adds node-specific settings.
    async fn add_node_settings(&self, container: &Container, spec: &mut ContainerSpec) -> Result<(), StartError> {
        self.ctx.config.var_log.add_mounts(&mut spec.mounts);
        docker::add_devices(&self.pod, container, spec).map_err(StartError::Config)?;
        spec.security.seccomp_profile =
            seccomp::load(&self.ctx.config.seccomp_dir, &self.pod, container).map_err(StartError::Unsupported)?;
        node_settings::confine(&self.ctx, &self.pod, &self.sandbox, container, spec)
            .await
            .map_err(StartError::Unsupported)?;
        let devices =
            self.cancel.run_until_cancelled(node_settings::devices(&self.ctx, &self.pod, container, spec)).await;
        devices.ok_or(StartError::Cancelled)?.map_err(StartError::Config)
    }

    /// A fenced pod waits here until its helper has a lease.
    async fn wait_for_lease(&self) -> Result<(), StartError> {
        let id = identity(&self.pod);
        let listed = self.ctx.now().pods.get(&(id.namespace, id.name)).cloned();
        if listed.iter().chain([&self.pod]).all(|pod| lease::request(pod).is_none()) {
            return Ok(());
        }

        let armed = self.ctx.lease_holder(&self.pod).may_start(&self.sandbox);
        let mut armed = std::pin::pin!(self.cancel.run_until_cancelled(armed));
        let Ok(result) = tokio::time::timeout(LEASE_WARNING_DELAY, &mut armed).await else {
            let reason = "The pod is fenced, and the leader has not granted this node a lease yet";
            self.ctx.event(&self.pod, None, true, "WaitingForLease", reason.into()).await;
            return armed.await.ok_or(StartError::Cancelled);
        };
        result.ok_or(StartError::Cancelled)
    }

    /// The probe and hook target for the container.
    pub fn target(&self, container: &Container, attempt: u32) -> ProbeTarget {
        target(&self.ctx, &self.sandbox, &container.name, attempt, self.ip.as_ref())
    }

    /// Creates the termination message file, and removes logs older than the previous instance.
    fn prepare_files(&self, container: &Container, attempt: u32) -> std::io::Result<()> {
        place_logs(&self.ctx, &self.paths);

        let message = self.paths.termination(&container.name, attempt);
        if let Some(dir) = message.parent() {
            fs::create_dir_all(dir)?;
        }
        fs::write(&message, "")?;
        fs::set_permissions(&message, PermissionsExt::from_mode(0o666))?;

        if attempt >= 2 {
            let expired_log = self.paths.log(&container.name, attempt - 2);
            let name = expired_log.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
            for entry in expired_log.parent().and_then(|dir| fs::read_dir(dir).ok()).into_iter().flatten().flatten() {
                if entry.file_name().to_string_lossy().starts_with(&name) {
                    let _ = fs::remove_file(entry.path());
                }
            }
            let _ = fs::remove_file(self.paths.termination(&container.name, attempt - 2));
            self.ctx.config.var_log.remove_dead_links(&self.paths.logs);
        }
        Ok(())
    }

    async fn event(&self, container: &Container, warning: bool, reason: &str, message: String) {
        self.ctx.event(&self.pod, Some(&container.name), warning, reason, message).await;
    }
}

/// Puts a pod's logs where collectors read them. The pod runs even if that fails.
pub fn place_logs(ctx: &Context, paths: &PodPaths) {
    if let Err(error) = ctx.config.var_log.place(&paths.logs) {
        tracing::warn!(logs = %paths.logs.display(), "cannot keep these logs in /var/log/pods: {error}");
    }
}

/// Moves log files that are about to be deleted to the kept logs. The pod continues even if that fails.
pub async fn keep_logs(
    ctx: &Context,
    pod: &Arc<Pod>,
    paths: &PodPaths,
    is_selected: impl Fn(&LogFile) -> bool + Send + 'static,
) {
    let kept_logs = ctx.config.kept_logs.clone();
    let pod = pod.clone();
    let logs = paths.logs.clone();

    let moved = logging::spawn_blocking_step(move || kept_logs.keep(&pod, &logs, is_selected)).await;
    if let Err(error) = moved.map_err(std::io::Error::other).flatten() {
        tracing::warn!(logs = %paths.logs.display(), "cannot keep these logs, so they are deleted: {error}");
    }
}

/// Links the log of a started instance into `/var/log/containers`.
pub fn link_log(ctx: &Context, pod: &Pod, paths: &PodPaths, container: &str, attempt: u32) {
    let id = public_id(&identity(pod).uid, &container_id(container, attempt));
    if let Err(error) = ctx.config.var_log.link(&paths.logs, container, attempt, &id) {
        tracing::warn!(logs = %paths.logs.display(), "cannot link a log into /var/log/containers: {error}");
    }
}

/// The probe and hook target for a container.
pub fn target(ctx: &Context, sandbox: &RuntimePod, name: &str, attempt: u32, ip: Option<&PodIps>) -> ProbeTarget {
    let address = ip
        .or(ctx.host_ips().as_ref())
        .and_then(|ips| ips.0.first().copied())
        .unwrap_or(std::net::IpAddr::from([127, 0, 0, 1]));
    let netns = ip.and_then(|_| sandbox.netns_path().ok());
    ProbeTarget { pod: sandbox.clone(), container_id: container_id(name, attempt), ip: address, netns }
}

/// Logs and reports a failed hook. `kind` is `PostStartHook` or `PreStopHook`.
pub async fn report_hook_failure(
    ctx: &Context,
    pod: &Pod,
    container: &str,
    kind: &str,
    hook: &LifecycleHandler,
    cause: &CheckFailure,
) {
    let reason = format!("Failed{kind}");
    let logged = cause.redacted(hook.exec.is_some());
    ctx.log_failure(pod, Some(container), &reason, &format!("{kind} failed: {logged}"));
    ctx.report_event(pod, Some(container), true, &reason, format!("{kind} failed: {cause}")).await;
}

/// Runs a lifecycle hook.
pub async fn run_hook(
    hook: &LifecycleHandler,
    container: &Container,
    target: &ProbeTarget,
    timeout: Duration,
) -> Result<(), CheckFailure> {
    if let Some(sleep) = &hook.sleep {
        tokio::time::sleep(Duration::from_secs(sleep.seconds.max(0) as u64).min(timeout)).await;
        return Ok(());
    }
    let check = match (&hook.exec, &hook.http_get) {
        (Some(exec), _) => ProbeCheck::Exec(exec.command.clone().unwrap_or_default()),
        (None, Some(get)) => {
            let get = HttpGet::of(get, container).map_err(CheckFailure::Other)?;
            return get.run_as_hook(target, timeout).await.map_err(CheckFailure::Other);
        }
        (None, None) => {
            return Err(CheckFailure::Other(
                "the hook has no handler that can run (use exec, httpGet or sleep)".into(),
            ));
        }
    };
    check.run(target, timeout).await.map(drop)
}

/// The explicit pull policy, or else `Always` for the `latest` tag.
fn pull_policy(policy: Option<&str>, image: &str) -> PullPolicy {
    match policy {
        Some("Always") => PullPolicy::Always,
        Some("Never") => PullPolicy::Never,
        Some("IfNotPresent") => PullPolicy::IfNotPresent,
        _ => {
            let is_latest =
                skiff_runtime::image::ImageName::parse(image).is_ok_and(|name| name.tag.as_deref() == Some("latest"));
            if is_latest { PullPolicy::Always } else { PullPolicy::IfNotPresent }
        }
    }
}
