//! Which drivers the node has: those that answer at `plugins/NAME/csi.sock`, and those that a registrar names at a socket in `plugins_registry`.
//!
//! Each socket has a task of its own, so one that never answers holds up no other.

use crate::announce;
use crate::calls::{ask, connect, over, short};
use crate::cluster::Cluster;
use crate::csi::identity_client::IdentityClient;
use crate::csi::node_client::NodeClient;
use crate::csi::{Capabilities, NodeGetInfoResponse, Nothing};
use crate::paths::KubeletDir;
use crate::registration::registration_client::RegistrationClient;
use crate::registration::{self, RegistrationStatus};
use skiff_api::meta::names;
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
pub const EXPAND_VOLUME: i32 = 3;
pub const SINGLE_NODE_MULTI_WRITER: i32 = 5;
pub const VOLUME_MOUNT_GROUP: i32 = 6;

#[derive(Clone)]
pub struct Driver {
    pub name: String,
    pub socket: PathBuf,
    pub can: Capabilities,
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

    /// The driver of this name.
    pub async fn get(&self, name: &str) -> Result<Driver, String> {
        let find = |all: &BTreeMap<Socket, Driver>| all.values().find(|driver| driver.name == name).cloned();
        let _ = timeout(START_MAX, self.drivers.subscribe().wait_for(|all| find(all).is_some())).await;
        find(&self.drivers.borrow()).ok_or_else(|| {
            format!(
                "driver name {name} not found in the list of registered CSI drivers; see that its pod runs on this node"
            )
        })
    }

    /// Follows the sockets, for ever.
    pub async fn run(self: Arc<Self>) {
        let (mut tasks, mut known) = (JoinSet::new(), BTreeMap::<Socket, AbortHandle>::new());
        tasks.spawn(self.clone().withdraw());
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

    /// Takes drivers that are gone out of the CSINode, also those that went while no agent ran.
    async fn withdraw(self: Arc<Self>) {
        let mut drivers = self.drivers.subscribe();
        if self.dir.0.join("plugins").exists() {
            drivers.mark_changed();
        }
        while drivers.changed().await.is_ok() {
            sleep(LOOK_EVERY).await;
            let _turn = self.announcing.lock().await;
            let stays = |name: &str| self.drivers.borrow().values().any(|driver| driver.name == name);
            if announce::keep_drivers(&*self.cluster, stays).await.is_err() {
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
            return self.admit(socket, name, socket.path.clone()).await.map(Some);
        }
        let mut registrar = RegistrationClient::new(channel);
        let info = ask("GetInfo", registrar.get_info(registration::Nothing {})).await?;
        if info.r#type != "CSIPlugin" {
            return Ok(None);
        }
        let endpoint = if info.endpoint.is_empty() { socket.path.clone() } else { self.dir.here(&info.endpoint) };
        let admitted = match info.supported_versions.iter().any(|one| one.trim_start_matches('v').starts_with("1.")) {
            true => self.admit(socket, info.name, endpoint).await,
            false => Err("it does not speak version 1 of CSI".to_owned()),
        };
        let error = admitted.clone().err().unwrap_or_default();
        let status = RegistrationStatus { plugin_registered: admitted.is_ok(), error };
        // A registrar that is told no ends at once.
        let _ = ask("NotifyRegistrationStatus", registrar.notify_registration_status(status)).await;
        admitted.map(Some)
    }

    /// The driver is known here before the cluster hears of it: volumes are unmounted without any server.
    async fn admit(&self, socket: &Socket, name: String, endpoint: PathBuf) -> Result<PathBuf, String> {
        if name.len() > 63 || !names::dns1123_subdomain(&name.to_ascii_lowercase()).is_empty() {
            return Err(format!("{name:?} is no name of a driver: that is a domain name of at most 63 letters"));
        }
        let mut node = NodeClient::new(over(connect(&endpoint).await?));
        let info: NodeGetInfoResponse = ask("NodeGetInfo", node.node_get_info(Nothing {})).await?;
        let can = ask("NodeGetCapabilities", node.node_get_capabilities(Nothing {})).await?;
        let driver = Driver { name: name.clone(), socket: endpoint.clone(), can };
        self.drivers.send_modify(|all| drop(all.insert(socket.clone(), driver)));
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
