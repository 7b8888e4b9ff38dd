//! Where the containers of this machine are, and how they are found again.

use anyhow::{Context as _, ensure};
use skiff_runtime::image::Digest;
use skiff_runtime::{ContainerSpec, ContainerState, Phase, Pod, Runtime, RuntimeConfig, owned};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

/// A container's name within its pod, which has no other.
pub const CONTAINER: &str = "c";
/// Labels of a pod: what its user said.
pub const IMAGE: &str = "image";
pub const CREATED_MS: &str = "created-ms";
pub const PORTS: &str = "ports";
pub const REMOVE: &str = "remove";
pub const ADDRESS_FILE: &str = "own-address";

/// The runtime of this machine's containers.
pub struct Place {
    pub runtime: Runtime,
    pub dir: PathBuf,
}

/// A container that is there, running or not.
pub struct Found {
    pub pod: Pod,
    /// None: it never began.
    pub spec: Option<ContainerSpec>,
}

/// How long a container may take from its making to its beginning.
const BEGINS_WITHIN_MS: u64 = 60_000;

pub fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// A container's log. It goes with the container.
pub fn log(pod: &Pod) -> PathBuf {
    pod.dir().join("own-log/0.log")
}

/// The name that keeps a container's image from being collected, whatever else it is called.
pub fn image_name(container: &str) -> String {
    format!("containers.local/{}:kept", &Digest::of(container.as_bytes()).hex()[..32])
}

impl Place {
    /// `insecure`: registries (`host:port`) that are spoken to without TLS.
    pub fn open(dir: &Path, insecure: &[String]) -> anyhow::Result<Place> {
        ensure!(nix::unistd::geteuid().is_root(), "skiff container needs root, because it makes namespaces (try sudo)");
        // Containers share files with their host that have the modes that are asked for.
        nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
        let dir = std::path::absolute(dir)?;
        crate::data_dir::open_images(&dir)?;
        let runtime = Runtime::open(RuntimeConfig {
            state_dir: dir.join("containers"),
            image_dir: dir.join("images"),
            // Directories of one's own have containers of one's own.
            cgroup_parent: format!("/skiff-containers-{}", &Digest::of(dir.as_os_str().as_encoded_bytes()).hex()[..8]),
            insecure_registries: insecure.to_vec(),
        })?;
        runtime.images().trust(dir.join("registries"));
        Ok(Place { runtime, dir })
    }

    /// Held by who makes or looks for containers: one that is only half there must not be taken for one that was left behind.
    pub fn turn(&self) -> anyhow::Result<std::fs::File> {
        owned::turn(&self.dir.join("containers")).context("waiting for other commands of skiff container")
    }

    pub async fn all(&self) -> anyhow::Result<Vec<Found>> {
        let _turn = self.turn()?;
        let found = self.runtime.recover().await?;
        let one = |mut one: skiff_runtime::Recovered| Found { spec: one.containers.remove(CONTAINER), pod: one.pod };
        Ok(found.into_iter().map(one).collect())
    }

    pub async fn find(&self, name: &str) -> anyhow::Result<Found> {
        let found = self.all().await?.into_iter().find(|one| one.name() == name);
        found.ok_or_else(|| anyhow::anyhow!("there is no container {name:?} here; `skiff container ps -a` lists them"))
    }
}

impl Found {
    #[allow(clippy::misnamed_getters, reason = "a container's name is its pod's id")]
    pub fn name(&self) -> &str {
        &self.pod.spec().id
    }

    pub fn label(&self, name: &str) -> &str {
        self.pod.spec().labels.get(name).map_or("", String::as_str)
    }

    /// None: its helper is gone (the machine began anew, say), or it never began.
    pub fn state(&self) -> Option<ContainerState> {
        self.pod.container(CONTAINER).filter(|_| !self.pod.state().gone)
    }

    /// It was made a moment ago, and its program may be about to begin.
    pub fn begins(&self) -> bool {
        let made_ms = self.label(CREATED_MS).parse().unwrap_or(0);
        self.spec.is_none() && now_ms() < made_ms + BEGINS_WITHIN_MS
    }

    pub fn runs(&self) -> bool {
        self.state().is_some_and(|state| state.phase != Phase::Exited)
    }
}
