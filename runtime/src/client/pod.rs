//! Pod handle: starts, inspects and removes containers through the pod's helper (its shim process).

use super::connection::Connection;
use super::host_hooks;
use super::launcher::HelperProcess;
use super::shared::{Inner, SPEC_FILE, kill_pod, read_json};
use super::streams::{self, AttachSession, ExecIo, ExecSession};
use crate::apparmor;
use crate::cgroup::Cgroup;
use crate::error::{Context, Error, Result, check_name, on};
use crate::helper::{HelperConfig, HelperRecord, RECORD_FILE};
use crate::hooks::Hooks;
use crate::image::Pin;
use crate::private;
use crate::spec::{
    ContainerSpec, ContainerState, DetailedStats, ExecSpec, HookStage, Phase, PodSpec, PodState, Resources, Stats,
};
use crate::wire::{IMAGE_VOLUMES_DIR, Reply, Request, StartRequest};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::watch;

/// A pod on this host. Cheap to clone; dropping it leaves the pod running.
#[derive(Clone)]
pub struct Pod {
    shared: Arc<Shared>,
}

struct Shared {
    runtime: Arc<Inner>,
    dir: PathBuf,
    config: HelperConfig,
    /// The helper, when it is our own child, so that it can be reaped.
    child: Mutex<Option<HelperProcess>>,
    /// Protects the images of its containers and image volumes from garbage collection.
    pins: Mutex<BTreeMap<String, Vec<Pin>>>,
    state: watch::Sender<PodState>,
}

impl Shared {
    /// Blocks until the helper has exited, if it is our child.
    fn reap(&self) {
        // The lock is held meanwhile, so that a second caller waits too.
        let mut child = self.child.lock();
        child.take().into_iter().for_each(HelperProcess::wait);
    }

    fn container_dir(&self, id: &str) -> PathBuf {
        self.dir.join("containers").join(id)
    }

    fn discard(&self, dir: &Path) -> Result<()> {
        self.runtime.trash.discard(dir).context(on("remove", dir))
    }
}

impl Pod {
    pub(super) fn new(
        runtime: Arc<Inner>,
        dir: PathBuf,
        config: HelperConfig,
        child: Option<HelperProcess>,
        is_alive: bool,
    ) -> Pod {
        let (state, _) = watch::channel(PodState { gone: !is_alive, ..PodState::default() });
        let shared = Shared { runtime, dir, config, child: Mutex::new(child), pins: Mutex::default(), state };
        let pod = Pod { shared: Arc::new(shared) };
        if is_alive {
            tokio::spawn(watch_helper(Arc::downgrade(&pod.shared)));
        }
        pod
    }

    /// Its specification.
    pub fn spec(&self) -> &PodSpec {
        &self.shared.config.spec
    }

    /// The parent of its containers' cgroups. [`crate::Runtime::recover`] thaws it, in case its owner exited during a
    /// pause.
    pub fn cgroup(&self) -> &Cgroup {
        &self.shared.config.cgroup
    }

    /// The pod's directory. The caller may store files named `own-*` there; they are removed with the pod.
    pub fn dir(&self) -> &Path {
        &self.shared.dir
    }

    /// PID of the helper, which runs in the pod's namespaces.
    pub fn helper_pid(&self) -> Result<i32> {
        let file = self.shared.dir.join(RECORD_FILE);
        let text = fs::read(&file).context(on("read", &file))?;
        let record: HelperRecord = serde_json::from_slice(&text).map_err(io::Error::from).context(on("read", &file))?;
        Ok(record.pid)
    }

    /// Path of the pod's network namespace.
    pub fn netns_path(&self) -> Result<PathBuf> {
        Ok(PathBuf::from(format!("/proc/{}/ns/net", self.helper_pid()?)))
    }

    /// Maps a path in the helper's mount namespace (such as a memory volume) to one that this process can open.
    pub fn through_helper(&self, path: &Path) -> Result<PathBuf> {
        let relative = path.strip_prefix("/").unwrap_or(path);
        Ok(PathBuf::from(format!("/proc/{}/root", self.helper_pid()?)).join(relative))
    }

    /// The state last reported by the helper.
    pub fn state(&self) -> PodState {
        self.shared.state.borrow().clone()
    }

    /// Wakes after every change of the state.
    pub fn watch(&self) -> watch::Receiver<PodState> {
        self.shared.state.subscribe()
    }

    /// Waits for the helper's first state report after a recovery.
    pub(super) async fn synced(&self) {
        let mut states = self.watch();
        let reported = states.wait_for(|state| state.synced || state.gone);
        let _ = tokio::time::timeout(std::time::Duration::from_secs(5), reported).await;
    }

    /// One container's state.
    pub fn container(&self, id: &str) -> Option<ContainerState> {
        self.shared.state.borrow().containers.iter().find(|container| container.id == id).cloned()
    }

    /// Waits until a container exits. Fails if the helper exits first.
    pub async fn wait_exit(&self, id: &str) -> Result<ContainerState> {
        let mut states = self.watch();
        let has_exited = |state: &PodState| {
            state.gone
                || state.containers.iter().any(|container| container.id == id && container.phase == Phase::Exited)
        };
        let _ = states.wait_for(has_exited).await;
        match self.container(id) {
            Some(state) if state.phase == Phase::Exited => Ok(state),
            _ => Err(Error::HelperGone { pod: self.spec().id.clone(), cause: "the connection was closed".into() }),
        }
    }

    async fn send_request(&self, request: &Request, fds: &[RawFd]) -> Result<Connection> {
        Connection::request(&self.spec().id, &self.shared.dir, request, fds).await
    }

    fn container_dir(&self, id: &str) -> PathBuf {
        self.shared.container_dir(id)
    }

    /// The cgroup of one container.
    pub fn container_cgroup(&self, id: &str) -> Cgroup {
        self.shared.config.cgroup.child(id)
    }

    /// Creates and starts a container, and returns its PID once the program runs. After a failure the container exists
    /// as exited and must be removed like any other.
    pub async fn start_container(&self, spec: ContainerSpec) -> Result<i32> {
        self.start(spec, &[]).await
    }

    /// Like [`Pod::start_container`], but attached to stdout and stderr from the first byte. Both close when the
    /// container exits.
    pub async fn start_attached(&self, spec: ContainerSpec) -> Result<AttachSession> {
        let context = || "create pipes".to_owned();
        let (stdout_end, stdout) = streams::output().context(context)?;
        let (stderr_end, stderr) = streams::output().context(context)?;
        self.start(spec, &[stdout_end.as_raw_fd(), stderr_end.as_raw_fd()]).await?;
        Ok(AttachSession { io: ExecIo { stdin: None, stdout: Some(stdout), stderr: Some(stderr), terminal: None } })
    }

    async fn start(&self, mut spec: ContainerSpec, output: &[RawFd]) -> Result<i32> {
        check_name("container id", &spec.id)?;
        let needs_profile = spec.security.apparmor_profile.as_deref().is_some_and(|name| name != apparmor::UNCONFINED);
        if (needs_profile || !spec.devices.is_empty()) && !self.supports_apparmor() {
            return Err(Error::OldHelper { feature: "AppArmor and device" });
        }

        if spec.security.apparmor_profile.is_some() || apparmor::is_enabled() {
            let security = spec.security.clone();
            let pod = self.spec().clone();
            let has_new_helper = self.supports_apparmor();
            spec.security.apparmor_profile =
                blocking(move || apparmor::prepare(&security, &pod, has_new_helper)).await?;
        }

        if spec.security.seccomp_profile.is_some() && !self.shared.config.knows_profiles {
            return Err(Error::OldHelper { feature: "seccomp profile" });
        }
        if !spec.hooks.is_empty() && !self.shared.config.knows_hooks {
            return Err(Error::OldHelper { feature: "CDI hook" });
        }

        let _ = self.watch().wait_for(|state| !state.is_frozen() || state.gone).await;
        let request = self.prepare(spec)?;
        let id = request.spec.id.clone();
        let has_hooks = !request.spec.hooks.is_empty();
        let hooks = Arc::new(Hooks::new(&self.spec().id, &request.spec, Path::new(&request.dir)));

        let permit = self.shared.runtime.limiter.acquire().await;
        let mut connection = self.send_request(&Request::Start(Box::new(request)), output).await?;
        let mut reply = connection.reply().await?;
        drop(permit);

        if let Reply::Mounted { pid } = reply.0 {
            let socket = reply.1.pop().ok_or_else(|| Error::Protocol("the helper sent no socket for hooks".into()))?;
            let hooks = hooks.clone();
            blocking(move || host_hooks::after_mounts(&hooks, pid, socket).context(|| "resume the container".into()))
                .await?;
            let resumed = connection.reply().await;
            if resumed.is_err() {
                // Only an exited container can be removed, which runs its last hooks.
                self.wait_exit(&id).await?;
            }
            reply = resumed?;
        }

        let pid = match reply {
            (Reply::Started { pid }, _) => pid,
            (other, _) => {
                return Err(Error::Protocol(format!("unexpected reply from the helper to a start request: {other:?}")));
            }
        };

        // Ensures that the next state the caller reads includes the container.
        let has_started = |state: &PodState| {
            state.gone
                || state.containers.iter().any(|container| container.id == id && container.phase != Phase::Starting)
        };
        let _ = self.watch().wait_for(has_started).await;

        let poststart = move || hooks.run(HookStage::Poststart, Some(pid)).map_err(Error::Hook);
        if has_hooks && let Err(error) = blocking(poststart).await {
            self.container_cgroup(&id).kill();
            self.wait_exit(&id).await?;
            return Err(error);
        }
        Ok(pid)
    }

    /// Creates a container's directory and cgroup, and pins its images against garbage collection.
    fn prepare(&self, mut spec: ContainerSpec) -> Result<StartRequest> {
        let images = &self.shared.runtime.images;
        let mut pins = Vec::new();
        let mut layers = spec.layers.clone();
        let mut image_volumes = Vec::new();
        if layers.is_empty() {
            pins.push(images.pin(&spec.image)?);
            layers = pins[0].layers();
            if spec.security.read_only_root || !spec.volumes_in_layer {
                image_volumes = pins[0].volumes()?;
            }
        }

        for mount in spec.mounts.iter_mut().filter(|mount| !mount.image.is_empty()) {
            let pin = images.pin(&mount.image)?;
            mount.layers = pin.layers();
            pins.push(pin);
        }

        let dir = self.container_dir(&spec.id);
        fs::create_dir_all(&dir).context(on("make", &dir))?;
        let file = dir.join(SPEC_FILE);
        // Build containers are never recovered, and their environment may contain secrets.
        let env = if spec.layers.is_empty() { spec.env.clone() } else { Vec::new() };
        let stored = ContainerSpec { env, ..spec.clone() };
        let text = serde_json::to_vec(&stored).map_err(io::Error::from).context(on("write", &file))?;
        private::write(&file, &text).context(on("write", &file))?;
        if !spec.hooks.is_empty() {
            host_hooks::write_bundle(self.spec(), &spec, &dir)?;
        }

        let cgroup = self.container_cgroup(&spec.id);
        cgroup.create()?;
        cgroup.limit(&spec.resources)?;
        cgroup.set_oom_group(true)?;
        self.shared.pins.lock().insert(spec.id.clone(), pins);
        Ok(StartRequest {
            spec,
            layers_dir: images.layers_dir().to_string_lossy().into_owned(),
            layers,
            dir: dir.to_string_lossy().into_owned(),
            cgroup,
            image_volumes,
        })
    }

    /// The overlayfs upper directory of a container started from [`ContainerSpec::layers`]. Complete once the container
    /// has exited; deleted by [`Pod::remove_container`].
    pub fn upper_dir(&self, id: &str) -> PathBuf {
        self.container_dir(id).join("upper")
    }

    /// The directory with the content of the `VOLUME` paths of a container's image. It is deleted with the container.
    pub fn image_volumes_dir(&self, id: &str) -> PathBuf {
        self.container_dir(id).join(IMAGE_VOLUMES_DIR)
    }

    /// Runs a program in a container, with an input stream if `stdin` is set. Dropping the session kills it.
    pub async fn exec(&self, spec: ExecSpec, stdin: bool) -> Result<ExecSession> {
        if let Some(profile) = apparmor::is_enabled().then(|| self.apparmor_profile(&spec.container)).flatten() {
            let is_required = profile != apparmor::PERMISSIVE;
            match blocking(move || apparmor::ensure_loaded(&profile)).await {
                Err(error) if is_required => return Err(error),
                Err(error) => tracing::debug!("the program runs without a profile: {error}"),
                Ok(()) => {}
            }
        }

        let context = || "create pipes".to_owned();
        if spec.tty {
            let mut connection = self.send_request(&Request::Exec(spec), &[]).await?;
            let (_, fds) = connection.reply().await?;
            let master = fds.into_iter().next().ok_or_else(|| Error::Protocol("the helper sent no terminal".into()))?;
            let io = ExecIo::of_terminal(master).context(|| "open a terminal".into())?;
            return Ok(ExecSession { io, connection });
        }

        let (stdin_end, stdin_writer) = if stdin {
            let (end, writer) = streams::input().context(context)?;
            (end, Some(writer))
        } else {
            (fs::File::open("/dev/null").context(|| "open /dev/null".into())?.into(), None)
        };
        let (stdout_end, stdout) = streams::output().context(context)?;
        let (stderr_end, stderr) = streams::output().context(context)?;

        let fds = [stdin_end.as_raw_fd(), stdout_end.as_raw_fd(), stderr_end.as_raw_fd()];
        let mut connection = self.send_request(&Request::Exec(spec), &fds).await?;
        drop((stdin_end, stdout_end, stderr_end));
        connection.reply().await?;

        let io = ExecIo { stdin: stdin_writer, stdout: Some(stdout), stderr: Some(stderr), terminal: None };
        Ok(ExecSession { io, connection })
    }

    /// Attaches to a container's streams. A client that reads too slowly is disconnected.
    pub async fn attach(&self, id: &str) -> Result<AttachSession> {
        let context = || "create pipes".to_owned();
        let (stdout_end, stdout) = streams::output().context(context)?;
        let (stderr_end, stderr) = streams::output().context(context)?;

        let request = Request::Attach { container: id.to_owned() };
        let mut connection = self.send_request(&request, &[stdout_end.as_raw_fd(), stderr_end.as_raw_fd()]).await?;
        drop((stdout_end, stderr_end));

        let (_, fds) = connection.reply().await?;
        let mut io = ExecIo { stdin: None, stdout: Some(stdout), stderr: Some(stderr), terminal: None };
        let is_terminal = streams::is_terminal(fds.first());
        match fds.into_iter().next() {
            Some(master) if is_terminal => {
                let terminal = streams::Terminal::new(master).context(|| "open a terminal".into())?;
                io.stdin = Some(Box::new(terminal.clone()));
                io.terminal = Some(terminal);
            }
            Some(input) => io.stdin = Some(streams::writer(input).context(context)?),
            None => {}
        }
        Ok(AttachSession { io })
    }

    /// Sends a signal to a container's first process, or to all of its processes.
    pub async fn signal(&self, id: &str, signal: i32, all_processes: bool) -> Result<()> {
        let request = Request::Signal { container: id.to_owned(), signal, all: all_processes };
        self.send_request(&request, &[]).await?.reply().await.map(drop)
    }

    /// Ties the pod's lifetime to the returned guard, and so to this process, however it exits.
    pub async fn hold(&self) -> Result<PodGuard> {
        let mut connection = self.send_request(&Request::Hold, &[]).await?;
        connection.reply().await?;
        Ok(PodGuard(connection))
    }

    /// Lets the containers run until CLOCK_BOOTTIME reaches the deadline, or a later one set earlier. The helper
    /// enforces this without the agent. With `freeze` they are then frozen, and resume on the next call with `freeze`.
    /// Otherwise they are killed permanently.
    pub async fn set_lease(&self, deadline_boottime_ms: u64, freeze: bool) -> Result<()> {
        self.send_request(&Request::Lease { deadline_boottime_ms, freeze }, &[]).await?.reply().await.map(drop)
    }

    /// Extends the lease of the pod in `dir`, if it has one. For a process that does not own the runtime.
    pub async fn extend_lease(dir: &Path, deadline_boottime_ms: u64) -> Result<()> {
        let id = dir.file_name().unwrap_or_default().to_string_lossy();
        let request = Request::ExtendLease { deadline_boottime_ms };
        Connection::request(&id, dir, &request, &[]).await?.reply().await.map(drop)
    }

    /// Lets the containers run without a lease. COMPAT(0.1): those helpers cannot be given one again.
    pub async fn release_lease(&self) -> Result<()> {
        const CENTURY_MS: u64 = 100 * 365 * 24 * 3600 * 1000;
        self.synced().await;
        match self.state() {
            PodState { lease: None, synced: true, .. } => self.set_lease(CENTURY_MS, false).await,
            _ => self.send_request(&Request::Release, &[]).await?.reply().await.map(drop),
        }
    }

    /// Removes an exited container's files, cgroup and state, but not its log.
    pub async fn remove_container(&self, id: &str) -> Result<()> {
        let request = Request::Remove { container: id.to_owned() };
        match self.send_request(&request, &[]).await {
            Ok(mut connection) => connection.reply().await.map(drop)?,
            Err(Error::HelperGone { .. }) => {}
            Err(error) => return Err(error),
        }

        self.shared.pins.lock().remove(id);
        let shared = self.shared.clone();
        let cgroup = self.container_cgroup(id);
        let dir = self.container_dir(id);
        blocking(move || {
            cgroup.destroy()?;
            host_hooks::after_removal(&shared.config.spec, &dir)?;
            shared.discard(&dir)
        })
        .await
    }

    /// Changes a running container's CPU and memory limits. A memory limit below current usage causes an OOM kill, so
    /// check usage first.
    pub fn resize_container(&self, id: &str, resources: &Resources) -> Result<()> {
        self.container_cgroup(id).resize(resources)
    }

    /// Changes the pod-level CPU and memory limits.
    pub fn resize(&self, resources: &Resources) -> Result<()> {
        self.set_cpu_shares(resources.cpu_shares)?;
        self.shared.config.cgroup.resize(resources)
    }

    /// Reports the pod's CPU shares to its QoS class. Must be called after recovery, because the record does not
    /// include resizes.
    pub fn set_cpu_shares(&self, cpu_shares: u64) -> Result<()> {
        self.shared.runtime.classes.set_cpu_shares(self.spec(), cpu_shares).map(drop)
    }

    /// The specification with which a container was started.
    pub fn container_spec(&self, id: &str) -> Option<ContainerSpec> {
        self.container(id)?;
        read_json(&self.container_dir(id).join(SPEC_FILE))
    }

    fn apparmor_profile(&self, id: &str) -> Option<String> {
        self.container_spec(id)?.security.apparmor_profile
    }

    /// The confining AppArmor profile that a running container has lost, because another program unloaded it.
    pub fn lost_apparmor_profile(&self) -> Option<String> {
        let containers = self.state().containers;
        let running = containers.iter().filter(|container| container.phase == Phase::Running);
        let unconfined = running.filter(|container| {
            self.container_cgroup(&container.id).pids().first().is_some_and(|pid| apparmor::is_unconfined(*pid))
        });
        unconfined
            .filter_map(|container| self.apparmor_profile(&container.id))
            .find(|name| name != apparmor::PERMISSIVE)
    }

    /// COMPAT(0.1): helpers of format 1 apply no AppArmor profiles.
    pub fn supports_apparmor(&self) -> bool {
        self.shared.config.knows_apparmor
    }

    /// Number of forks denied by the PID limit of the container or its pod.
    pub fn denied_forks(&self, id: &str) -> u64 {
        self.container_cgroup(id).denied_forks().max(self.shared.config.cgroup.denied_forks())
    }

    /// Statistics of one container beyond [`Pod::container_stats`].
    pub fn container_details(&self, id: &str) -> DetailedStats {
        self.container_cgroup(id).details()
    }

    /// CPU and memory of one container.
    pub fn container_stats(&self, id: &str) -> Stats {
        self.container_cgroup(id).stats()
    }

    /// Cumulative CPU time of the pod in microseconds. It is constant while the pod is idle.
    pub fn cpu_usage_us(&self) -> u64 {
        self.shared.config.cgroup.cpu_usage_us()
    }

    /// CPU and memory usage of the pod.
    pub fn stats(&self) -> Stats {
        self.shared.config.cgroup.stats()
    }

    /// Returns whether the helper confirmed that all containers have exited. It then exits too.
    async fn request_stop(&self) -> Result<bool> {
        match async { self.send_request(&Request::Stop, &[]).await?.reply().await }.await {
            Err(Error::HelperGone { .. }) => Ok(false),
            reply => reply.map(|_| true),
        }
    }

    /// Stops the pod and removes everything except its logs.
    pub async fn delete(&self) -> Result<()> {
        let _permit = self.shared.runtime.limiter.acquire().await;
        let is_stopped = self.request_stop().await?;
        // Failing to lower the class's weight must not block the deletion.
        let _ = self.set_cpu_shares(0);

        let shared = self.shared.clone();
        blocking(move || {
            if !is_stopped {
                kill_pod(&shared.dir, &shared.config);
            }

            // This overlaps with the helper's exit. Naming the containers saves listing every hierarchy.
            let containers = std::mem::take(&mut *shared.pins.lock());
            containers.keys().try_for_each(|id| shared.config.cgroup.child(id).destroy())?;
            shared.config.cgroup.destroy()?;
            shared.reap();

            for id in containers.keys() {
                host_hooks::after_removal(&shared.config.spec, &shared.container_dir(id))?;
            }
            shared.discard(&shared.dir)
        })
        .await
    }

    /// Pins the images of containers that an earlier process started.
    pub(super) fn adopt(&self, containers: &BTreeMap<String, ContainerSpec>) {
        let mut pins = self.shared.pins.lock();
        for (id, spec) in containers {
            let volumes = spec.mounts.iter().map(|mount| &mount.image).filter(|image| !image.is_empty());
            let images = volumes.chain([&spec.image]);
            pins.insert(id.clone(), images.filter_map(|image| self.shared.runtime.images.pin(image).ok()).collect());
        }
    }
}

/// Guard that stops the pod when dropped; see [`Pod::hold`].
pub struct PodGuard(#[expect(dead_code, reason = "only needs to stay open")] Connection);

/// Copies the helper's state into the pod's until either is gone.
async fn watch_helper(pod: std::sync::Weak<Shared>) {
    let Some(shared) = pod.upgrade() else { return };
    let connection = Connection::request(&shared.config.spec.id, &shared.dir, &Request::Watch, &[]).await;
    drop(shared);

    if let Ok(mut connection) = connection {
        while let Ok((reply, _)) = connection.reply().await {
            let Some(shared) = pod.upgrade() else { return };
            if let Reply::State(mut state) = reply {
                state.synced = true;
                shared.state.send_replace(state);
            }
        }
    }

    let Some(shared) = pod.upgrade() else { return };
    shared.state.send_modify(|state| state.gone = true);
    // Reaps a helper that exited unexpectedly.
    let _ = tokio::task::spawn_blocking(move || shared.reap()).await;
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let result = tokio::task::spawn_blocking(work).await;
    result.map_err(|cause| Error::Task { what: "a runtime task failed", cause })?
}
