//! Discovers CSI and DRA drivers, at `plugins/NAME/csi.sock` or through a registrar's socket in `plugins_registry`.
//!
//! Each socket has a separate task, so an unresponsive driver blocks no other.

use crate::announce;
use crate::cluster::{Cluster, report_round};
use crate::error::VolumeError;
use crate::paths::KubeletDir;
use skiff_csi::calls::{call_driver, channel_over, connect, sanitize};
use skiff_csi::csi::identity_client::IdentityClient;
use skiff_csi::csi::node_client::NodeClient;
use skiff_csi::csi::{Capabilities, NodeGetInfoResponse, Nothing};
use skiff_csi::registration::registration_client::RegistrationClient;
use skiff_csi::registration::{self, RegistrationStatus};
use skiff_daemon::tasks::{self, TaskResult, Tasks};
use skiff_types::meta::names;
use std::collections::BTreeMap;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;

/// Interval for scanning the directories and checking that drivers are alive.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval for scanning while a pod waits for its driver, as it does after a reboot.
const AWAITED_POLL_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(60);
/// How long to wait for a starting driver before reporting it as missing.
const START_TIMEOUT: Duration = Duration::from_secs(5);
const SOCKETS_MAX: usize = 64;

/// CSI node service capabilities.
pub const STAGE_UNSTAGE_VOLUME: i32 = 1;
pub const GET_VOLUME_STATS: i32 = 2;
pub const EXPAND_VOLUME: i32 = 3;
pub const SINGLE_NODE_MULTI_WRITER: i32 = 5;
pub const VOLUME_MOUNT_GROUP: i32 = 6;

/// The type of a driver.
#[derive(Clone, Copy, PartialEq)]
pub enum DriverKind {
    Volumes,
    Devices,
}

#[derive(Clone)]
pub struct Driver {
    pub name: String,
    pub socket: PathBuf,
    pub capabilities: Capabilities,
    pub kind: DriverKind,
}

impl Driver {
    pub async fn client(&self) -> Result<NodeClient<Channel>, VolumeError> {
        Ok(NodeClient::new(channel_over(connect(&self.socket).await?)))
    }
}

/// A socket, identified by path and creation time.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Socket {
    path: PathBuf,
    created: (i64, i64),
    is_registrar: bool,
}

pub struct DriverRegistry {
    dir: KubeletDir,
    cluster: Arc<dyn Cluster>,
    drivers: watch::Sender<BTreeMap<Socket, Driver>>,
    announce_lock: Mutex<()>,
    scan_requested: Notify,
}

impl DriverRegistry {
    pub fn new(dir: KubeletDir, cluster: Arc<dyn Cluster>) -> DriverRegistry {
        DriverRegistry {
            dir,
            cluster,
            drivers: watch::Sender::default(),
            announce_lock: Mutex::default(),
            scan_requested: Notify::new(),
        }
    }

    /// The CSI driver of this name.
    pub async fn get(&self, name: &str) -> Result<Driver, VolumeError> {
        self.find(DriverKind::Volumes, name).await
    }

    /// Finds the newest driver with this name. There may be two during a replacement.
    pub async fn find(&self, kind: DriverKind, name: &str) -> Result<Driver, VolumeError> {
        let find = |drivers: &BTreeMap<Socket, Driver>| {
            let matching = drivers.iter().filter(|(_, driver)| driver.kind == kind && driver.name == name);
            matching.max_by_key(|(socket, _)| socket.created).map(|(_, driver)| driver.clone())
        };

        let started = Instant::now();
        while find(&self.drivers.borrow()).is_none() && started.elapsed() < START_TIMEOUT {
            self.scan_requested.notify_one();
            skiff_daemon::polling::next_round(AWAITED_POLL_INTERVAL).await;
        }

        let protocol = if kind == DriverKind::Volumes { "CSI" } else { "DRA" };
        find(&self.drivers.borrow()).ok_or_else(|| VolumeError::NoDriver { name: name.into(), protocol })
    }

    /// Watches the sockets. Never returns.
    pub async fn run(self: Arc<Self>) -> TaskResult {
        let mut registration_tasks = BTreeMap::new();
        loop {
            let discovered = sockets(&self.dir.0);
            registration_tasks.retain(|socket, _| discovered.contains(socket));
            self.drivers.send_if_modified(|drivers| {
                let count_before = drivers.len();
                drivers.retain(|socket, _| discovered.contains(socket));
                drivers.len() < count_before
            });

            for socket in discovered {
                registration_tasks.entry(socket.clone()).or_insert_with(|| {
                    let task = Tasks::new(self.clone()).about(sanitize(&socket.path.to_string_lossy()));
                    task.spawn("driver-registration", move |registry| registry.follow(socket.clone()));
                    task
                });
            }

            tokio::select! {
                () = skiff_daemon::polling::next_round(POLL_INTERVAL) => {}
                () = self.scan_requested.notified() => {}
            }
        }
    }

    /// Removes departed drivers from the CSINode, or deletes their ResourceSlices, including those that left while no
    /// agent ran.
    pub async fn withdraw(self: Arc<Self>, kind: DriverKind) -> TaskResult {
        let mut drivers = self.drivers.subscribe();
        if self.dir.0.join("plugins").exists() {
            drivers.mark_changed();
        }

        loop {
            drivers.changed().await?;
            sleep(if kind == DriverKind::Volumes { POLL_INTERVAL } else { START_TIMEOUT }).await;

            let _guard = self.announce_lock.lock().await;
            let names: Vec<_> = self
                .drivers
                .borrow()
                .values()
                .filter(|driver| driver.kind == kind)
                .map(|driver| driver.name.clone())
                .collect();
            let reported = match kind {
                DriverKind::Volumes => {
                    announce::retain_drivers(&*self.cluster, |name| names.iter().any(|registered| registered == name))
                        .await
                }
                DriverKind::Devices => announce::retain_slices(&*self.cluster, &names).await,
            };
            if report_round(&*self.cluster, reported).is_none() {
                drivers.mark_changed();
            }
        }
    }

    async fn follow(self: Arc<Self>, socket: Socket) -> TaskResult {
        let mut delay = POLL_INTERVAL;
        let mut has_warned = false;

        loop {
            // A stale socket is not an error.
            if let Ok(connection) = connect(&socket.path).await {
                match self.register(&socket, channel_over(connection)).await {
                    Ok(None) => return Ok(()),
                    Ok(Some(endpoint)) => {
                        tasks::report_success();
                        tracing::debug!("the driver has registered");
                        sleep(POLL_INTERVAL).await;
                        while connect(&endpoint).await.is_ok() {
                            sleep(POLL_INTERVAL).await;
                        }

                        tracing::debug!("withdrawing the driver: its socket accepts no connections");
                        delay = POLL_INTERVAL;
                        has_warned = false;
                        self.drivers.send_if_modified(|drivers| drivers.remove(&socket).is_some());
                        // Wait for the driver, or its registrar would get a failure and exit too.
                        while connect(&endpoint).await.is_err() {
                            sleep(POLL_INTERVAL).await;
                        }
                        continue;
                    }
                    Err(reason) => {
                        let message = format!(
                            "registering the driver at {}: {}",
                            socket.path.display(),
                            sanitize(&reason.to_string())
                        );
                        if !has_warned {
                            has_warned = true;
                            self.cluster.warn("FailedDriverRegistration", message.clone());
                        }
                        report_round(&*self.cluster, Err::<(), _>(message));
                    }
                }
            } else {
                tasks::report_success();
            }

            sleep(delay).await;
            delay = RETRY_MAX.min(delay * 2);
        }
    }

    /// Returns the driver's endpoint, or `None` for an unsupported plugin type.
    async fn register(&self, socket: &Socket, channel: Channel) -> Result<Option<PathBuf>, VolumeError> {
        if !socket.is_registrar {
            let name =
                call_driver("GetPluginInfo", IdentityClient::new(channel).get_plugin_info(Nothing {})).await?.name;
            return self.admit(socket, DriverKind::Volumes, name, socket.path.clone()).await.map(Some);
        }

        let mut registrar = RegistrationClient::new(channel);
        let info = call_driver("GetInfo", registrar.get_info(registration::Nothing {})).await?;
        let (kind, version) = match info.r#type.as_str() {
            "CSIPlugin" => (DriverKind::Volumes, "1."),
            "DRAPlugin" => (DriverKind::Devices, "1.DRAPlugin"),
            _ => return Ok(None),
        };

        let endpoint =
            if info.endpoint.is_empty() { socket.path.clone() } else { self.dir.to_host_path(&info.endpoint) };
        let is_supported =
            info.supported_versions.iter().any(|offered| offered.trim_start_matches('v').starts_with(version));
        let admitted = if is_supported {
            self.admit(socket, kind, info.name, endpoint).await
        } else {
            Err(VolumeError::UnsupportedVersion(info.r#type))
        };

        let error = admitted.as_ref().err().map(ToString::to_string).unwrap_or_default();
        let status = RegistrationStatus { plugin_registered: admitted.is_ok(), error };
        // A registrar exits immediately on a failure status.
        let _ = call_driver("NotifyRegistrationStatus", registrar.notify_registration_status(status)).await;
        admitted.map(Some)
    }

    /// Registers the driver locally before publishing it, so that volumes can be unmounted without a server.
    async fn admit(
        &self,
        socket: &Socket,
        kind: DriverKind,
        name: String,
        endpoint: PathBuf,
    ) -> Result<PathBuf, VolumeError> {
        if name.len() > 63 || !names::dns1123_subdomain(&name.to_ascii_lowercase()).is_empty() {
            return Err(VolumeError::InvalidDriverName(name));
        }

        let insert = |capabilities| {
            let driver = Driver { name: name.clone(), socket: endpoint.clone(), capabilities, kind };
            self.drivers.send_modify(|drivers| drop(drivers.insert(socket.clone(), driver)));
        };
        if kind == DriverKind::Devices {
            insert(Capabilities::default());
            // Wait for any withdrawal in flight, which would delete what the driver publishes next.
            drop(self.announce_lock.lock().await);
            return Ok(endpoint);
        }

        let mut node = NodeClient::new(channel_over(connect(&endpoint).await?));
        let info: NodeGetInfoResponse = call_driver("NodeGetInfo", node.node_get_info(Nothing {})).await?;
        insert(call_driver("NodeGetCapabilities", node.node_get_capabilities(Nothing {})).await?);
        let _guard = self.announce_lock.lock().await;
        announce::driver(&*self.cluster, &name, &info).await.map(|()| endpoint)
    }
}

fn sockets(dir: &Path) -> Vec<Socket> {
    let entries_of =
        |name: &str| std::fs::read_dir(dir.join(name)).into_iter().flatten().flatten().map(|entry| entry.path());
    let direct = entries_of("plugins").map(|path| (path.join("csi.sock"), false));

    let socket = |(path, is_registrar): (PathBuf, bool)| {
        let metadata = std::fs::symlink_metadata(&path).ok().filter(|metadata| metadata.file_type().is_socket())?;
        Some(Socket { path, created: (metadata.mtime(), metadata.mtime_nsec()), is_registrar })
    };
    let mut sockets: Vec<_> =
        direct.chain(entries_of("plugins_registry").map(|path| (path, true))).filter_map(socket).collect();

    // Oldest first, so that a flood of new sockets displaces no existing driver.
    sockets.sort_by_key(|socket| socket.created);
    sockets.truncate(SOCKETS_MAX);
    sockets
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ApiFailure;
    use futures_util::future::BoxFuture;
    use k8s_openapi::api::core::v1::PersistentVolume;
    use skiff_json::Value;
    use std::os::unix::net::UnixListener;

    struct SilentCluster;

    impl Cluster for SilentCluster {
        fn node(&self) -> &str {
            "node"
        }

        fn request(&self, _: &'static str, _: String, _: Value) -> BoxFuture<'_, Result<(u16, Value), ApiFailure>> {
            Box::pin(std::future::pending())
        }

        fn volume(&self, _: &str, _: &str) -> Option<Arc<PersistentVolume>> {
            None
        }

        fn warn(&self, _: &str, _: String) {}
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_socket_is_called_before_the_next_poll_only_if_a_pod_waits() {
        for is_awaited in [false, true] {
            let dir = skiff_test_support::temp_dir("drivers");
            let registry = Arc::new(DriverRegistry::new(KubeletDir(dir.path().into()), Arc::new(SilentCluster)));
            tokio::spawn(registry.clone().run());
            if is_awaited {
                tokio::spawn(async move { registry.get("late").await.is_ok() });
            }
            sleep(2 * AWAITED_POLL_INTERVAL).await;

            std::fs::create_dir_all(dir.path().join("plugins/late")).unwrap();
            let listener = UnixListener::bind(dir.path().join("plugins/late/csi.sock")).unwrap();
            listener.set_nonblocking(true).unwrap();
            sleep(2 * AWAITED_POLL_INTERVAL).await;

            assert_eq!(listener.accept().is_ok(), is_awaited);
        }
    }
}
