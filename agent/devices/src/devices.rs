//! The node's handle on its plugins: it follows what each offers, and gives devices to containers.

use crate::error::DeviceError;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::net::UnixListener;
use tokio::sync::watch;

use crate::ledger::{Holder, Holding, Ledger};
use crate::pb::{Allocation, Device};
use crate::plugin::Plugin;
use crate::registration;

/// How long a connection for registering may last.
const REGISTERS_WITHIN: Duration = Duration::from_secs(60);
/// After a connection could not be taken: descriptors may have run out.
const ACCEPT_AGAIN: Duration = Duration::from_secs(1);

/// What there is of a resource.
#[derive(Clone, Default)]
pub struct Offer {
    /// How many its plugin told of last.
    pub count: usize,
    /// None while the plugin is away.
    pub healthy: BTreeSet<String>,
    plugin: Option<Plugin>,
    /// Counts registrations: only the last one speaks for the resource.
    generation: u64,
    /// Held from choosing devices until they are in the ledger.
    turn: Arc<tokio::sync::Mutex<()>>,
}

/// Cheap to clone.
#[derive(Clone)]
pub struct Devices {
    file: PathBuf,
    ledger: Arc<Mutex<Ledger>>,
    offers: watch::Sender<BTreeMap<String, Offer>>,
}

impl Devices {
    /// `file`: where it is kept who has what.
    pub fn open(file: PathBuf, boot_id: String) -> Devices {
        let ledger = Ledger::load(&file, boot_id);
        let offers = ledger.resources.iter().map(|name| (name.clone(), Offer::default())).collect();
        Devices { file, ledger: Arc::new(Mutex::new(ledger)), offers: watch::Sender::new(offers) }
    }

    /// By resource.
    pub fn offers(&self) -> watch::Receiver<BTreeMap<String, Offer>> {
        self.offers.subscribe()
    }

    /// Takes registrations in this directory from now on.
    pub fn listen(&self, dir: &Path) -> io::Result<()> {
        let (listener, devices, dir) = (bind(dir)?, self.clone(), dir.to_owned());
        tokio::spawn(async move {
            loop {
                let Ok((socket, _)) = listener.accept().await else {
                    tokio::time::sleep(ACCEPT_AGAIN).await;
                    continue;
                };
                let (devices, dir) = (devices.clone(), dir.clone());
                let answer = registration::answer(socket, move |request| {
                    devices.register(request.resource_name, dir.join(request.endpoint))
                });
                tokio::spawn(tokio::time::timeout(REGISTERS_WITHIN, answer));
            }
        });
        Ok(())
    }

    fn register(&self, resource: String, socket: PathBuf) {
        self.note(|ledger| ledger.resources.insert(resource.clone()));
        let mut generation = 0;
        self.offers.send_modify(|offers| {
            let offer = offers.entry(resource.clone()).or_default();
            generation = offer.generation + 1;
            offer.generation = generation;
        });
        let (devices, mut offers) = (self.clone(), self.offers());
        tokio::spawn(async move {
            let is_replaced =
                |all: &BTreeMap<String, Offer>| all.get(&resource).is_some_and(|it| it.generation != generation);
            let why = tokio::select! {
                why = devices.follow(&resource, generation, &socket) => why,
                _ = offers.wait_for(is_replaced) => return,
            };
            tracing::warn!("{resource} is given to nobody until it is registered again: {why}");
            devices.change(&resource, generation, |offer| (offer.plugin, offer.healthy) = (None, BTreeSet::new()));
        });
    }

    /// Says why it ended.
    async fn follow(&self, resource: &str, generation: u64, socket: &Path) -> String {
        let (plugin, mut lists) = match Plugin::dial(socket).await {
            Ok(dialled) => dialled,
            Err(why) => return why,
        };
        while let Ok(Some(list)) = lists.message().await {
            let all: BTreeMap<_, _> = list.devices.into_iter().map(|Device { id, health }| (id, health)).collect();
            self.change(resource, generation, |offer| {
                (offer.count, offer.plugin) = (all.len(), Some(plugin.clone()));
                offer.healthy = all.into_iter().filter(|(_, health)| health == "Healthy").map(|(id, _)| id).collect();
            });
        }
        "its plugin has gone".into()
    }

    fn change(&self, resource: &str, generation: u64, change: impl FnOnce(&mut Offer)) {
        self.offers.send_modify(|offers| {
            if let Some(offer) = offers.get_mut(resource).filter(|offer| offer.generation == generation) {
                change(offer);
            }
        });
    }

    /// What a container needs before each of its starts, always for the same devices. None for a resource that is no plugin's.
    pub async fn give(&self, holder: &Holder, resource: &str, count: usize) -> Result<Option<Allocation>, DeviceError> {
        let offer = || self.offers.borrow().get(resource).cloned();
        let Some(Offer { turn, .. }) = offer() else { return Ok(None) };
        let _turn = turn.lock().await;
        let Offer { plugin, healthy, .. } = offer().unwrap_or_default();
        let plugin = || plugin.clone().ok_or("its plugin is not registered; see that it runs on this node");
        let held = self.ledger().holdings.iter().find(|one| one.holder == *holder && one.resource == resource).cloned();
        let holding = match held {
            Some(holding) => holding,
            None => {
                let (mut plugin, candidates) = (plugin()?, self.ledger().candidates(&holder.pod, resource, &healthy));
                let available = candidates.inherited.len() + candidates.free.len();
                if available < count {
                    return Err(
                        format!("too few are healthy and free. Requested: {count}, Available: {available}").into()
                    );
                }
                let preferred = plugin.preferred(&candidates, count).await?;
                let ids = candidates.choose(count, &preferred);
                let (allocation, pre_start) = (plugin.allocate(ids.clone()).await?, plugin.options.pre_start_required);
                self.hold(Holding { holder: holder.clone(), resource: resource.into(), ids, allocation, pre_start })?
            }
        };
        if holding.pre_start {
            plugin()?.pre_start(holding.ids).await?;
        }
        Ok(Some(holding.allocation))
    }

    /// What the next agent would not know of is not given.
    fn hold(&self, holding: Holding) -> Result<Holding, String> {
        let mut ledger = self.ledger();
        ledger.holdings.push(holding.clone());
        if let Err(error) = ledger.save(&self.file) {
            ledger.holdings.pop();
            return Err(format!("write {}: {error}", self.file.display()));
        }
        Ok(holding)
    }

    /// Takes their devices back from the pods of which `is_over` says so.
    pub fn take_back(&self, is_over: impl Fn(&str) -> bool) {
        self.note(|ledger| ledger.holdings.extract_if(.., |one| is_over(&one.holder.pod)).count() > 0);
    }

    /// Changes the ledger; `change` says whether it did.
    fn note(&self, change: impl FnOnce(&mut Ledger) -> bool) {
        let mut ledger = self.ledger();
        if change(&mut ledger)
            && let Err(error) = ledger.save(&self.file)
        {
            tracing::warn!("write {}: {error}", self.file.display());
        }
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// All sockets of the directory go: by that plugins know that they are to register again.
fn bind(dir: &Path) -> io::Result<UnixListener> {
    let own = dir.join("kubelet.sock");
    if std::os::unix::net::UnixStream::connect(&own).is_ok() {
        return Err(io::Error::other("another node or a kubelet listens there"));
    }
    std::fs::DirBuilder::new().recursive(true).mode(0o750).create(dir)?;
    for entry in std::fs::read_dir(dir)?.flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_socket()) {
            std::fs::remove_file(entry.path())?;
        }
    }
    let listener = UnixListener::bind(&own)?;
    std::fs::set_permissions(&own, PermissionsExt::from_mode(0o600))?;
    Ok(listener)
}
