//! The data directory of `skiff container`, from which each command rediscovers the standalone (non-cluster)
//! containers.

use anyhow::{Context as _, ensure};
use skiff_runtime::image::Digest;
use skiff_runtime::{ContainerSpec, ContainerState, Phase, Pod, Runtime, RuntimeConfig, owned};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

/// The ID of the only container in each pod.
pub const CONTAINER: &str = "c";
/// Pod labels that record the `run` options.
pub const IMAGE: &str = "image";
pub const CREATED_MS: &str = "created-ms";
pub const PORTS: &str = "ports";
pub const REMOVE: &str = "remove";
pub const STOP_TIMEOUT: &str = "stop-timeout";
pub const ADDRESS_FILE: &str = "own-address";
/// The start of each [`image_name`].
pub const PINNED_IMAGES: &str = "containers.local/";

/// The runtime and data directory of standalone containers.
pub struct ContainerHost {
    pub runtime: Runtime,
    pub dir: PathBuf,
}

/// An existing container, running or not.
pub struct LocalContainer {
    pub pod: Pod,
    /// `None` if it never started.
    pub spec: Option<ContainerSpec>,
}

/// Maximum time from a container's creation to its start.
const START_TIMEOUT_MS: u64 = 60_000;

pub fn now_ms() -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}

/// Returns a container's log path. The log is removed with the container.
pub fn log(pod: &Pod) -> PathBuf {
    pod.dir().join("own-log/0.log")
}

/// Returns the tag that protects a container's image from garbage collection.
pub fn image_name(container: &str) -> String {
    format!("{PINNED_IMAGES}{}:kept", &Digest::of(container.as_bytes()).hex()[..32])
}

impl ContainerHost {
    /// `insecure` lists registries (`host:port`) to access without TLS.
    pub fn open(dir: &Path, insecure: &[String]) -> anyhow::Result<ContainerHost> {
        ensure!(
            nix::unistd::geteuid().is_root(),
            "skiff container needs root, because it creates namespaces (try sudo)"
        );
        // Files shared with the host must get their requested modes.
        nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));

        let dir = std::path::absolute(dir)?;
        crate::data_dir::open_images(&dir)?;

        let runtime = Runtime::open(RuntimeConfig {
            state_dir: dir.join("containers"),
            image_dir: dir.join("images"),
            // Each data directory has a separate cgroup.
            cgroup_parent: format!("/skiff-containers-{}", &Digest::of(dir.as_os_str().as_encoded_bytes()).hex()[..8]),
            insecure_registries: insecure.to_vec(),
        })?;
        runtime.images().trust(dir.join("registries"));
        Ok(ContainerHost { runtime, dir })
    }

    /// Takes the lock for creating or listing containers, so that a half-created one is not mistaken for a leftover.
    pub fn lock(&self) -> anyhow::Result<std::fs::File> {
        owned::lock_dir(&self.dir.join("containers")).context("waiting for other commands of skiff container")
    }

    pub async fn all(&self) -> anyhow::Result<Vec<LocalContainer>> {
        let _lock = self.lock()?;
        let recovered_pods = self.runtime.recover().await?;
        let container = |mut recovered: skiff_runtime::RecoveredPod| {
            let spec = recovered.containers.remove(CONTAINER);
            LocalContainer { spec, pod: recovered.pod }
        };
        Ok(recovered_pods.into_iter().map(container).collect())
    }

    pub async fn find(&self, name: &str) -> anyhow::Result<LocalContainer> {
        let container = self.all().await?.into_iter().find(|container| container.name() == name);
        container
            .ok_or_else(|| anyhow::anyhow!("there is no container {name:?} here; `skiff container ps -a` lists them"))
    }
}

impl LocalContainer {
    #[allow(clippy::misnamed_getters, reason = "a container's name is its pod's id")]
    pub fn name(&self) -> &str {
        &self.pod.spec().id
    }

    pub fn label(&self, name: &str) -> &str {
        self.pod.spec().labels.get(name).map_or("", String::as_str)
    }

    /// Returns `None` if the helper is gone (as after a reboot) or the container never started.
    pub fn state(&self) -> Option<ContainerState> {
        self.pod.container(CONTAINER).filter(|_| !self.pod.state().gone)
    }

    /// Whether the container was just created and may be about to start.
    pub fn is_starting(&self) -> bool {
        let created_ms = self.label(CREATED_MS).parse().unwrap_or(0);
        self.spec.is_none() && now_ms() < created_ms + START_TIMEOUT_MS
    }

    pub fn is_running(&self) -> bool {
        self.state().is_some_and(|state| state.phase != Phase::Exited)
    }
}
