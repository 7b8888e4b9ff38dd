//! Device manager: tracks the devices that each plugin advertises and allocates them to containers.

use crate::error::DeviceError;
use crate::ledger::{DeviceAssignment, DeviceOwner, Ledger};
use crate::pb::{Allocation, Device};
use crate::plugin::Plugin;
use crate::registration;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UnixListener;
use tokio::sync::watch;

/// Maximum lifetime of a registration connection.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(60);

/// The `kubelet.sock` of a device plugin directory. Cheap to clone.
#[derive(Clone)]
pub struct RegistrationSocket {
    dir: PathBuf,
    listener: Arc<UnixListener>,
}

impl RegistrationSocket {
    /// Fails if another program is listening there.
    pub fn bind(dir: &Path) -> io::Result<RegistrationSocket> {
        Ok(RegistrationSocket { dir: dir.to_owned(), listener: Arc::new(bind(dir)?) })
    }
}

/// The devices advertised for one resource.
#[derive(Clone, Default)]
pub struct AdvertisedDevices {
    /// The number of devices in the plugin's latest list.
    pub count: usize,
    /// Empty while the plugin is disconnected.
    pub healthy: BTreeSet<String>,
    plugin: Option<Plugin>,
    /// Counts registrations. Only the latest one may update the resource.
    generation: u64,
    /// Held from device selection until the ledger is updated.
    allocation_lock: Arc<tokio::sync::Mutex<()>>,
}

/// The node's device manager. Cheap to clone.
#[derive(Clone)]
pub struct DeviceManager {
    file: PathBuf,
    ledger: Arc<Mutex<Ledger>>,
    offers: watch::Sender<BTreeMap<String, AdvertisedDevices>>,
}

impl DeviceManager {
    /// `file` stores the device assignments.
    pub fn open(file: PathBuf, boot_id: String) -> DeviceManager {
        let ledger = Ledger::load(&file, boot_id);
        let offers = ledger.resources.iter().map(|name| (name.clone(), AdvertisedDevices::default())).collect();
        DeviceManager { file, ledger: Arc::new(Mutex::new(ledger)), offers: watch::Sender::new(offers) }
    }

    /// Watches the advertised devices, by resource name.
    pub fn offers(&self) -> watch::Receiver<BTreeMap<String, AdvertisedDevices>> {
        self.offers.subscribe()
    }

    /// Accepts plugin registrations until `accept` fails. Registered plugins stay connected after that.
    pub async fn serve(&self, socket: &RegistrationSocket) -> io::Result<()> {
        loop {
            let (connection, _) = socket.listener.accept().await?;

            let devices = self.clone();
            let dir = socket.dir.clone();
            let serve = registration::serve(connection, move |request| {
                devices.register(request.resource_name, dir.join(request.endpoint))
            });
            tokio::spawn(tokio::time::timeout(REGISTRATION_TIMEOUT, serve));
        }
    }

    fn register(&self, resource: String, socket: PathBuf) {
        tracing::debug!(resource, "a device plugin has registered");
        self.update_ledger(|ledger| ledger.resources.insert(resource.clone()));

        let mut generation = 0;
        self.offers.send_modify(|offers| {
            let offer = offers.entry(resource.clone()).or_default();
            generation = offer.generation + 1;
            offer.generation = generation;
        });

        let devices = self.clone();
        let mut offers = self.offers();
        tokio::spawn(async move {
            let is_replaced = |offers: &BTreeMap<String, AdvertisedDevices>| {
                offers.get(&resource).is_some_and(|offer| offer.generation != generation)
            };
            let reason = tokio::select! {
                reason = devices.follow(&resource, generation, &socket) => reason,
                _ = offers.wait_for(is_replaced) => return,
            };

            tracing::warn!("{resource} cannot be allocated until its plugin registers again: {reason}");
            devices.change(&resource, generation, |offer| {
                offer.plugin = None;
                offer.healthy = BTreeSet::new();
            });
        });
    }

    /// Follows the plugin's device list, and returns the reason when the stream closes.
    async fn follow(&self, resource: &str, generation: u64, socket: &Path) -> String {
        let (plugin, mut lists) = match Plugin::dial(socket).await {
            Ok(connection) => connection,
            Err(reason) => return reason,
        };

        while let Ok(Some(list)) = lists.message().await {
            let health_by_id: BTreeMap<_, _> =
                list.devices.into_iter().map(|Device { id, health }| (id, health)).collect();
            self.change(resource, generation, |offer| {
                offer.count = health_by_id.len();
                offer.plugin = Some(plugin.clone());
                offer.healthy =
                    health_by_id.into_iter().filter(|(_, health)| health == "Healthy").map(|(id, _)| id).collect();
            });
        }
        "its plugin disconnected".into()
    }

    fn change(&self, resource: &str, generation: u64, change: impl FnOnce(&mut AdvertisedDevices)) {
        self.offers.send_modify(|offers| {
            if let Some(offer) = offers.get_mut(resource).filter(|offer| offer.generation == generation) {
                change(offer);
            }
        });
    }

    /// Returns the allocation to apply before each container start; the devices stay the same across restarts. `None`
    /// if no plugin provides the resource.
    pub async fn allocate(
        &self,
        owner: &DeviceOwner,
        resource: &str,
        count: usize,
    ) -> Result<Option<Allocation>, DeviceError> {
        let offer = || self.offers.borrow().get(resource).cloned();
        let Some(AdvertisedDevices { allocation_lock, .. }) = offer() else { return Ok(None) };
        let _guard = allocation_lock.lock().await;

        let AdvertisedDevices { plugin, healthy, .. } = offer().unwrap_or_default();
        let plugin = || plugin.clone().ok_or("its plugin is not registered; check that it is running on this node");
        let existing = self
            .ledger()
            .holdings
            .iter()
            .find(|assignment| assignment.holder == *owner && assignment.resource == resource)
            .cloned();
        let assignment = match existing {
            Some(assignment) => assignment,
            None => {
                let mut plugin = plugin()?;
                let candidates = self.ledger().candidates(&owner.pod, resource, &healthy);
                let available = candidates.inherited.len() + candidates.free.len();
                if available < count {
                    return Err(format!(
                        "not enough healthy, free devices. Requested: {count}, Available: {available}"
                    )
                    .into());
                }

                let preferred = plugin.preferred(&candidates, count).await?;
                let ids = candidates.choose(count, &preferred);
                tracing::debug!(resource, ?ids, available, "allocating devices");
                let allocation = plugin.allocate(ids.clone()).await?;
                let pre_start = plugin.options.pre_start_required;
                self.save_assignment(DeviceAssignment {
                    holder: owner.clone(),
                    resource: resource.into(),
                    ids,
                    allocation,
                    pre_start,
                })?
            }
        };

        if assignment.pre_start {
            plugin()?.pre_start(assignment.ids).await?;
        }
        Ok(Some(assignment.allocation))
    }

    /// Persists an assignment. Fails if it cannot be saved, because a restarted agent would not know about it.
    fn save_assignment(&self, assignment: DeviceAssignment) -> Result<DeviceAssignment, String> {
        let mut ledger = self.ledger();
        ledger.holdings.push(assignment.clone());
        if let Err(error) = ledger.save(&self.file) {
            ledger.holdings.pop();
            return Err(format!("write {}: {error}", self.file.display()));
        }
        Ok(assignment)
    }

    /// Releases the devices of pods for which `is_terminated` returns true.
    pub fn release(&self, is_terminated: impl Fn(&str) -> bool) {
        self.update_ledger(|ledger| {
            ledger.holdings.extract_if(.., |assignment| is_terminated(&assignment.holder.pod)).count() > 0
        });
    }

    /// Updates the ledger and saves it if `change` returns true.
    fn update_ledger(&self, change: impl FnOnce(&mut Ledger) -> bool) {
        let mut ledger = self.ledger();
        let has_changed = change(&mut ledger);
        if has_changed && let Err(error) = ledger.save(&self.file) {
            tracing::warn!("write {}: {error}", self.file.display());
        }
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock()
    }
}

/// Removes all sockets in the directory, which signals plugins to register again.
fn bind(dir: &Path) -> io::Result<UnixListener> {
    let kubelet_socket = dir.join("kubelet.sock");
    if std::os::unix::net::UnixStream::connect(&kubelet_socket).is_ok() {
        return Err(io::Error::other("another node or a kubelet is listening on this socket"));
    }

    std::fs::DirBuilder::new().recursive(true).mode(0o750).create(dir)?;
    for entry in std::fs::read_dir(dir)?.flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_socket()) {
            std::fs::remove_file(entry.path())?;
        }
    }

    let listener = UnixListener::bind(&kubelet_socket)?;
    std::fs::set_permissions(&kubelet_socket, PermissionsExt::from_mode(0o600))?;
    Ok(listener)
}
