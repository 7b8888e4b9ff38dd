//! Container runtime handle: creates pods, recovers them after a restart, and cleans up those left by a process that
//! died.

use super::launcher::{HelperProcess, Launcher};
use super::limiter::ConcurrencyLimiter;
use super::pod::Pod;
use super::program;
use super::qos_classes::{POD_PREFIX, QosClasses};
use super::shared::{Inner, RuntimeConfig, SPEC_FILE, kill_pod, read_json};
use crate::cgroup::Cgroup;
use crate::error::{Context, Error, Result, check_name, on};
use crate::helper::{CONFIG_FILE, HelperConfig};
use crate::image::ImageStore;
use crate::private;
use crate::spec::{ContainerSpec, PodSpec};
use crate::trash::Trash;
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Records the runtime's cgroups for a later sweep.
const CGROUP_FILE: &str = "cgroup.json";
/// Containers and images of one owner on one host. Cheap to clone.
#[derive(Clone)]
pub struct Runtime {
    inner: Arc<Inner>,
}

/// A pod left by an earlier process.
pub struct RecoveredPod {
    /// The pod. If it is not alive, only `delete` is valid.
    pub pod: Pod,
    /// Its helper is reachable and its containers are untouched.
    pub alive: bool,
    /// Its container specifications by id.
    pub containers: BTreeMap<String, ContainerSpec>,
}

/// A pod's directory, helper configuration and containers.
struct StoredPod {
    dir: PathBuf,
    config: HelperConfig,
    containers: BTreeMap<String, ContainerSpec>,
}

impl Runtime {
    /// Opens the directories (created if missing) and the cgroup. Needs root.
    pub fn open(config: RuntimeConfig) -> Result<Runtime> {
        let cgroup = Cgroup::parent(&config.cgroup_parent)?;
        Runtime::open_with(config, cgroup)
    }

    /// Like [`Runtime::open`], with a new cgroup in place of the configured one.
    pub fn open_in(config: RuntimeConfig, cgroup: Cgroup) -> Result<Runtime> {
        cgroup.create()?;
        cgroup.enable_controllers()?;
        Runtime::open_with(config, cgroup)
    }

    fn open_with(config: RuntimeConfig, cgroup: Cgroup) -> Result<Runtime> {
        let pods = config.state_dir.join("pods");
        for dir in [&config.state_dir, &pods] {
            private::dir(dir).context(on("make", dir))?;
        }

        let record = config.state_dir.join(CGROUP_FILE);
        // Earlier cgroups stay listed, so that the sweep removes them if the owner restarts elsewhere in the hierarchy.
        let mut cgroups: Vec<Cgroup> = read_json(&record).unwrap_or_default();
        if !cgroups.contains(&cgroup) {
            cgroups.push(cgroup.clone());
        }
        let text = serde_json::to_vec(&cgroups).map_err(io::Error::from).context(|| "record the cgroup".into())?;
        private::write(&record, &text).context(on("write", &record))?;

        cgroup.child("helpers").create()?;
        let images = ImageStore::open(&config.image_dir, &config.insecure_registries)?;
        let inner = Inner {
            trash: Trash::new(config.state_dir.join("trash")),
            huge_pages: cgroup.huge_pages(),
            launcher: Launcher::new(config.state_dir.clone()),
            limiter: ConcurrencyLimiter::default(),
            classes: QosClasses::open(&cgroup)?,
            config,
            images,
            cgroup,
        };
        Ok(Runtime { inner: Arc::new(inner) })
    }

    /// Allocatable huge pages as (page size, bytes), read when the runtime was opened. Empty without cgroup v2.
    pub fn huge_pages(&self) -> &[(u64, u64)] {
        &self.inner.huge_pages
    }

    /// The parent of its pods' and helpers' cgroups.
    pub fn cgroup(&self) -> &Cgroup {
        &self.inner.cgroup
    }

    /// The cgroup that holds all pods and nothing else. COMPAT(0.5): `None` if that release's pods ran at startup.
    pub fn pods_cgroup(&self) -> Option<&Cgroup> {
        self.inner.classes.separate_parent()
    }

    pub fn state_dir(&self) -> &Path {
        &self.inner.config.state_dir
    }

    /// Whether it uses cgroup v2.
    pub fn is_unified(&self) -> bool {
        self.inner.cgroup.unified
    }

    /// The cgroup of processes that outlive the runtime's owner, such as pod helpers.
    pub fn helper_cgroup(&self) -> Cgroup {
        self.inner.cgroup.child("helpers")
    }

    /// Path of the read-only copy of this program. A process that runs it does not keep the installed binary busy.
    pub fn program_copy(&self) -> Result<PathBuf> {
        program::path(&self.inner.config.state_dir).context(|| "copy this program for its helpers".into())
    }

    /// Deletes the files of removed pods and containers.
    pub fn trash(&self) -> &Trash {
        &self.inner.trash
    }

    /// The images on this host.
    pub fn images(&self) -> &ImageStore {
        &self.inner.images
    }

    /// Directory of a pod, which need not exist.
    pub fn pod_dir(&self, id: &str) -> PathBuf {
        self.inner.config.state_dir.join("pods").join(id)
    }

    /// Where the caller may store writable layers that outlive their pods. overlayfs needs them on the pods' mount.
    pub fn kept_layers_dir(&self) -> PathBuf {
        self.inner.config.state_dir.join("kept-layers")
    }

    /// Creates a pod's helper, namespaces and cgroup. A failure leaves nothing behind.
    pub async fn create_pod(&self, spec: PodSpec) -> Result<Pod> {
        check_name("pod id", &spec.id)?;
        if !spec.class.is_empty() {
            check_name("class", &spec.class)?;
        }

        let runtime = self.clone();
        let _permit = self.inner.limiter.acquire().await;
        let created = tokio::task::spawn_blocking(move || runtime.create_pod_blocking(spec)).await;
        let (config, child) = created.map_err(|cause| Error::Task { what: "create a pod", cause })??;
        let dir = self.pod_dir(&config.spec.id);
        Ok(Pod::new(self.inner.clone(), dir, config, Some(child), true))
    }

    fn create_pod_blocking(&self, spec: PodSpec) -> Result<(HelperConfig, HelperProcess)> {
        let dir = self.pod_dir(&spec.id);
        match fs::DirBuilder::new().mode(0o700).create(&dir) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                return Err(Error::Invalid {
                    what: "pod id",
                    value: spec.id,
                    reason: "the pod already exists; recover or delete it first".into(),
                });
            }
            result => result.context(on("make", &dir))?,
        }

        let set_shares = |spec: &PodSpec, shares| self.inner.classes.set_cpu_shares(spec, shares);
        let class = set_shares(&spec, spec.resources.cpu_shares).inspect_err(|_| drop(fs::remove_dir(&dir)))?;
        let cgroup = class.child(&format!("{POD_PREFIX}{}", spec.id));
        let config = HelperConfig {
            spec,
            cgroup,
            helper_cgroup: self.helper_cgroup(),
            knows_profiles: true,
            knows_apparmor: true,
            knows_hooks: true,
        };

        let created = self.launch(&dir, &config);
        if created.is_err() {
            let _ = set_shares(&config.spec, 0);
            let _ = config.cgroup.destroy();
            let _ = skiff_tree::remove_dir_all(&dir);
        }
        created.map(|child| (config, child))
    }

    fn launch(&self, dir: &Path, config: &HelperConfig) -> Result<HelperProcess> {
        // The record is written first, so that a successor can clean up if this process is killed.
        let file = dir.join(CONFIG_FILE);
        let text = serde_json::to_vec(config).map_err(io::Error::from).context(on("write", &file))?;
        private::write(&file, &text).context(on("write", &file))?;
        self.inner.launcher.launch(dir, config, || {
            config.cgroup.create()?;
            config.cgroup.limit(&config.spec.resources)?;
            config.cgroup.enable_controllers()
        })
    }

    /// Recovers every pod in the state directory, alive or not. Containers of dead pods are killed immediately.
    pub async fn recover(&self) -> Result<Vec<RecoveredPod>> {
        let runtime = self.clone();
        let stored_pods = tokio::task::spawn_blocking(move || runtime.find_pods()).await;
        let stored_pods = stored_pods.map_err(|cause| Error::Task { what: "list pods", cause })??;

        // Runs concurrently, so that a stopped helper does not delay another pod's lease renewal.
        let spawn_recovery = |pod| {
            let runtime = self.clone();
            tokio::spawn(async move { runtime.recover_stored(pod).await })
        };

        let mut pods = Vec::new();
        for task in stored_pods.into_iter().map(spawn_recovery).collect::<Vec<_>>() {
            pods.push(task.await.map_err(|cause| Error::Task { what: "recover a pod", cause })?);
        }
        Ok(pods)
    }

    /// Recovers only the pod with this id, if it is in the state directory. For a caller that lost its handle.
    pub async fn recover_pod(&self, id: &str) -> Option<RecoveredPod> {
        let dir = self.pod_dir(id);
        let config = read_json::<HelperConfig>(&dir.join(CONFIG_FILE))?;
        let containers = containers_in(&dir);
        Some(self.recover_stored(StoredPod { dir, config, containers }).await)
    }

    /// Creates the handle for a stored pod, first killing what is left of a dead one.
    async fn recover_stored(&self, StoredPod { dir, config, containers }: StoredPod) -> RecoveredPod {
        let is_alive = crate::wire::connect(&dir).is_ok();

        // Ends a pause. Fencing freezes the containers' own cgroups, which this leaves alone.
        let _ = config.cgroup.freeze(false);
        // COMPAT(0.2): those agents set it on the pod.
        if let Err(error) = config.cgroup.set_oom_group(false) {
            tracing::warn!(pod = %config.spec.name, "an OOM kill may stop all of the pod's containers: {error}");
        }

        if !is_alive {
            kill_pod(&dir, &config);
        }

        let pod = Pod::new(self.inner.clone(), dir, config, None, is_alive);
        pod.adopt(&containers);
        if is_alive {
            pod.synced().await;
        }
        RecoveredPod { pod, alive: is_alive, containers }
    }

    fn find_pods(&self) -> Result<Vec<StoredPod>> {
        let mut stored_pods = Vec::new();
        for dir in directories(&self.inner.config.state_dir.join("pods"))? {
            let Some(config) = read_json::<HelperConfig>(&dir.join(CONFIG_FILE)) else {
                // The directory was created, but nothing was started.
                let _ = skiff_tree::remove_dir_all(&dir);
                continue;
            };
            let containers = containers_in(&dir);
            stored_pods.push(StoredPod { dir, config, containers });
        }
        Ok(stored_pods)
    }

    /// Removes the processes, cgroups and state directory left by a runtime that has exited. Images remain.
    pub fn sweep(state_dir: &Path) -> Result<()> {
        for dir in directories(&state_dir.join("pods")).unwrap_or_default() {
            if let Some(config) = read_json::<HelperConfig>(&dir.join(CONFIG_FILE)) {
                kill_pod(&dir, &config);
                config.cgroup.destroy()?;
            }
            skiff_tree::remove_dir_all(&dir).context(on("remove", &dir))?;
        }

        for cgroup in read_json::<Vec<Cgroup>>(&state_dir.join(CGROUP_FILE)).unwrap_or_default() {
            cgroup.destroy()?;
        }

        match skiff_tree::remove_dir_all(state_dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error).context(on("remove", state_dir)),
            _ => Ok(()),
        }
    }
}

/// The containers of the pod in this directory, by id.
fn containers_in(pod_dir: &Path) -> BTreeMap<String, ContainerSpec> {
    let dirs = directories(&pod_dir.join("containers")).unwrap_or_default();
    let specs = dirs.iter().filter_map(|dir| read_json::<ContainerSpec>(&dir.join(SPEC_FILE)));
    specs.map(|spec| (spec.id.clone(), spec)).collect()
}

fn directories(dir: &Path) -> Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.context(on("list", dir))?,
    };

    let mut dirs: Vec<PathBuf> = entries
        .flatten()
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
        .map(|entry| entry.path())
        .collect();
    dirs.sort();
    Ok(dirs)
}
