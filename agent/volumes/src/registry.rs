//! Which drivers the node has: those that answer at `plugins/NAME/csi.sock`, and those that a registrar names at a socket in `plugins_registry`.
//! Drivers of devices register there too.
//!
//! Each socket has a task of its own, so one that never answers holds up no other.

use crate::announce;
use crate::cluster::Cluster;
use crate::paths::KubeletDir;
use skiff_csi::calls::{ask, connect, over, short};
use skiff_csi::csi::identity_client::IdentityClient;
use skiff_csi::csi::node_client::NodeClient;
use skiff_csi::csi::{Capabilities, NodeGetInfoResponse, Nothing};
use skiff_csi::registration::registration_client::RegistrationClient;
use skiff_csi::registration::{self, RegistrationStatus};
use skiff_types::meta::names;
use std::collections::BTreeMap;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

/// Between looks at the directories, and at whether a driver still listens.
const LOOK_EVERY: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);
/// A driver that is just starting is waited for, before a pod is told that it is not there.
const START_MAX: Duration = Duration::from_secs(5);
const SOCKETS_MAX: usize = 64;

/// What a node service says that it can do.
pub const STAGE_UNSTAGE_VOLUME: i32 = 1;
pub const GET_VOLUME_STATS: i32 = 2;
pub const EXPAND_VOLUME: i32 = 3;
pub const SINGLE_NODE_MULTI_WRITER: i32 = 5;
pub const VOLUME_MOUNT_GROUP: i32 = 6;

/// What a driver is for.
#[derive(Clone, Copy, PartialEq)]
pub enum Sort {
    Volumes,
    Devices,
}

#[derive(Clone)]
pub struct Driver {
    pub name: String,
    pub socket: PathBuf,
    pub can: Capabilities,
    pub sort: Sort,
}

impl Driver {
    pub async fn client(&self) -> Result<NodeClient<Channel>, String> {
        Ok(NodeClient::new(over(connect(&self.socket).await?)))
    }
}

/// One that is made anew under the same name is another.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Socket {
    path: PathBuf,
    made: (i64, i64),
    is_registrar: bool,
}

pub struct Registry {
    dir: KubeletDir,
    cluster: Arc<dyn Cluster>,
    drivers: watch::Sender<BTreeMap<Socket, Driver>>,
    announcing: Mutex<()>,
}

impl Registry {
    pub fn new(dir: KubeletDir, cluster: Arc<dyn Cluster>) -> Registry {
        Registry { dir, cluster, drivers: watch::Sender::default(), announcing: Mutex::default() }
    }

    /// The CSI driver of this name.
    pub async fn get(&self, name: &str) -> Result<Driver, String> {
        self.find(Sort::Volumes, name).await
    }

    /// The newest: while a driver is replaced there may be two.
    pub async fn find(&self, sort: Sort, name: &str) -> Result<Driver, String> {
        let find = |all: &BTreeMap<Socket, Driver>| {
            let named = all.iter().filter(|(_, driver)| driver.sort == sort && driver.name == name);
            named.max_by_key(|(socket, _)| socket.made).map(|(_, driver)| driver.clone())
        };
        let word = if sort == Sort::Volumes { "CSI" } else { "DRA" };
        let _ = timeout(START_MAX, self.drivers.subscribe().wait_for(|all| find(all).is_some())).await;
        find(&self.drivers.borrow()).ok_or_else(|| {
            format!(
                "driver name {name} not found in the list of registered {word} drivers; see that its pod runs on this node"
            )
        })
    }

    /// Follows the sockets, for ever.
    pub async fn run(self: Arc<Self>) {
        let (mut tasks, mut known) = (JoinSet::new(), BTreeMap::<Socket, AbortHandle>::new());
        tasks.spawn(self.clone().withdraw(Sort::Volumes));
        tasks.spawn(self.clone().withdraw(Sort::Devices));
        loop {
            let found = sockets(&self.dir.0);
            known.extract_if(.., |socket, _| !found.contains(socket)).for_each(|(_, task)| task.abort());
            self.drivers.send_if_modified(|all| all.extract_if(.., |socket, _| !found.contains(socket)).count() > 0);
            for socket in found {
                known.entry(socket.clone()).or_insert_with(|| tasks.spawn(self.clone().follow(socket)));
            }
            while tasks.try_join_next().is_some() {}
            sleep(LOOK_EVERY).await;
        }
    }

    /// Takes drivers that are gone out of the CSINode, or their devices out of the cluster; also those that went while no agent ran.
    async fn withdraw(self: Arc<Self>, sort: Sort) {
        let mut drivers = self.drivers.subscribe();
        if self.dir.0.join("plugins").exists() {
            drivers.mark_changed();
        }
        while drivers.changed().await.is_ok() {
            sleep(if sort == Sort::Volumes { LOOK_EVERY } else { START_MAX }).await;
            let _turn = self.announcing.lock().await;
            let names: Vec<_> =
                self.drivers.borrow().values().filter(|one| one.sort == sort).map(|one| one.name.clone()).collect();
            let told = match sort {
                Sort::Volumes => {
                    announce::keep_drivers(&*self.cluster, |name| names.iter().any(|one| one == name)).await
                }
                Sort::Devices => announce::keep_slices(&*self.cluster, &names).await,
            };
            if told.is_err() {
                drivers.mark_changed();
            }
        }
    }

    async fn follow(self: Arc<Self>, socket: Socket) {
        let (mut pause, mut told) = (LOOK_EVERY, false);
        loop {
            // A socket that its program left behind is nobody's fault.
            if let Ok(connection) = connect(&socket.path).await {
                match self.register(&socket, over(connection)).await {
                    Ok(None) => return,
                    Ok(Some(endpoint)) => {
                        sleep(LOOK_EVERY).await;
                        while connect(&endpoint).await.is_ok() {
                            sleep(LOOK_EVERY).await;
                        }
                        (pause, told) = (LOOK_EVERY, false);
                        self.drivers.send_if_modified(|all| all.remove(&socket).is_some());
                        // Its registrar would be told no meanwhile, and end too.
                        while connect(&endpoint).await.is_err() {
                            sleep(LOOK_EVERY).await;
                        }
                        continue;
                    }
                    Err(why) if std::mem::replace(&mut told, true) => tracing::debug!("registering: {}", short(&why)),
                    Err(why) => {
                        let message = format!("registering the driver at {}: {}", socket.path.display(), short(&why));
                        self.cluster.warn("FailedDriverRegistration", message);
                    }
                }
            }
            sleep(pause).await;
            pause = RETRY_MAX.min(pause * 2);
        }
    }

    /// Where the driver listens; None for a plugin of another sort.
    async fn register(&self, socket: &Socket, channel: Channel) -> Result<Option<PathBuf>, String> {
        if !socket.is_registrar {
            let name = ask("GetPluginInfo", IdentityClient::new(channel).get_plugin_info(Nothing {})).await?.name;
            return self.admit(socket, Sort::Volumes, name, socket.path.clone()).await.map(Some);
        }
        let mut registrar = RegistrationClient::new(channel);
        let info = ask("GetInfo", registrar.get_info(registration::Nothing {})).await?;
        let (sort, version) = match info.r#type.as_str() {
            "CSIPlugin" => (Sort::Volumes, "1."),
            "DRAPlugin" => (Sort::Devices, "1.DRAPlugin"),
            _ => return Ok(None),
        };
        let endpoint = if info.endpoint.is_empty() { socket.path.clone() } else { self.dir.here(&info.endpoint) };
        let admitted = match info.supported_versions.iter().any(|one| one.trim_start_matches('v').starts_with(version))
        {
            true => self.admit(socket, sort, info.name, endpoint).await,
            false => Err(format!("it does not speak version 1 of the protocol of a {}", info.r#type)),
        };
        let error = admitted.clone().err().unwrap_or_default();
        let status = RegistrationStatus { plugin_registered: admitted.is_ok(), error };
        // A registrar that is told no ends at once.
        let _ = ask("NotifyRegistrationStatus", registrar.notify_registration_status(status)).await;
        admitted.map(Some)
    }

    /// The driver is known here before the cluster hears of it: volumes are unmounted without any server.
    async fn admit(&self, socket: &Socket, sort: Sort, name: String, endpoint: PathBuf) -> Result<PathBuf, String> {
        if name.len() > 63 || !names::dns1123_subdomain(&name.to_ascii_lowercase()).is_empty() {
            return Err(format!("{name:?} is no name of a driver: that is a domain name of at most 63 letters"));
        }
        let keep = |can| {
            let driver = Driver { name: name.clone(), socket: endpoint.clone(), can, sort };
            self.drivers.send_modify(|all| drop(all.insert(socket.clone(), driver)));
        };
        if sort == Sort::Devices {
            keep(Capabilities::default());
            // A withdrawal that is under way would take along what it publishes next.
            drop(self.announcing.lock().await);
            return Ok(endpoint);
        }
        let mut node = NodeClient::new(over(connect(&endpoint).await?));
        let info: NodeGetInfoResponse = ask("NodeGetInfo", node.node_get_info(Nothing {})).await?;
        keep(ask("NodeGetCapabilities", node.node_get_capabilities(Nothing {})).await?);
        let _turn = self.announcing.lock().await;
        announce::driver(&*self.cluster, &name, &info).await.map(|()| endpoint)
    }
}

fn sockets(dir: &Path) -> Vec<Socket> {
    let within = |name: &str| std::fs::read_dir(dir.join(name)).into_iter().flatten().flatten().map(|one| one.path());
    let own = within("plugins").map(|path| (path.join("csi.sock"), false));
    let socket = |(path, is_registrar): (PathBuf, bool)| {
        let found = std::fs::symlink_metadata(&path).ok().filter(|found| found.file_type().is_socket())?;
        Some(Socket { path, made: (found.mtime(), found.mtime_nsec()), is_registrar })
    };
    let mut all: Vec<_> = own.chain(within("plugins_registry").map(|path| (path, true))).filter_map(socket).collect();
    // Who makes them by the thousand displaces none that were there.
    all.sort_by_key(|socket| socket.made);
    all.truncate(SOCKETS_MAX);
    all
}
