//! Store member startup: opens the data directory, then starts the Raft replica, its threads and the background tasks.

use crate::clock::BootClock;
use crate::config::{Config, Identity};
use crate::disk::dir_lock::DirLock;
use crate::disk::files::{Disk, MemoryDisk, RealDisk};
use crate::disk::log::Log;
use crate::group::discovery;
use crate::group::maintenance;
use crate::group::membership;
use crate::group::reconfigure;
use crate::machine::Machine;
use crate::machine::hub::Hub;
use crate::peers::transport::{self, Transport};
use crate::raft::driver;
use crate::raft::raftlog::RaftLog;
use crate::raft::replica::{Replica, Timing};
use crate::raft::shared::{Counters, Outbox, Shared, Wake};
use crate::serving::peer_service::PeerService;
use crate::serving::store::Store;
use crate::sizes::Sizes;
use crate::snapshots::file as snapshot;
use crate::snapshots::{incoming, outgoing};
use crate::trust::role::MembersOnly;
use crate::trust::tls::PeerTls;
use crate::types::*;
use anyhow::Context as _;
use parking_lot::{Mutex, RwLock};
use rand::RngExt as _;
use skiff_daemon::tasks::Tasks;
use skiff_proto::store as pb;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

const TICK: Duration = Duration::from_millis(25);
/// Heartbeats every 100 ms; an election timeout of 500 to 1000 ms.
const TIMING: Timing = Timing { heartbeat_ticks: 4, election_ticks: 20 };

impl Store {
    /// One member, nothing on disk, no network: for tests.
    pub async fn in_memory() -> Store {
        Store::start(Config::default())
            .await
            .unwrap_or_else(|error| panic!("a store in memory cannot fail to start: {error:#}"))
    }

    /// Opens or creates this member's data and runs it. With `config.join` and no data yet, it first joins that group.
    pub async fn start(config: Config) -> anyhow::Result<Store> {
        Store::open(config, None).await
    }

    /// As [`Store::start`], on a disk that may have faults.
    #[cfg(simulation)]
    pub async fn start_on(disk: Arc<dyn Disk>, config: Config) -> anyhow::Result<Store> {
        Store::open(config, Some(disk)).await
    }

    async fn open(config: Config, disk: Option<Arc<dyn Disk>>) -> anyhow::Result<Store> {
        let disk: Arc<dyn Disk> = match (disk, &config.dir) {
            (Some(disk), _) => disk,
            (None, Some(dir)) => Arc::new(
                RealDisk::new(dir.clone()).with_context(|| format!("opening the data directory {}", dir.display()))?,
            ),
            (None, None) => Arc::new(MemoryDisk::default()),
        };
        let dir_lock = match &config.dir {
            Some(dir) => Some(DirLock::acquire(dir).await?),
            None => None,
        };

        incoming::sweep_unfinished(&*disk)?;
        let identity = Identity::open(&*disk, &config).await?;
        let seeds: HashMap<_, _> = identity.seeds.iter().map(|member| (member.id, member.peer_addr.clone())).collect();
        let (log, raft_log, machine) = load(&disk)?;
        let id = identity.member.id;
        let replica =
            Replica::new(id, raft_log, TIMING, Sizes::default()).with_context(|| format!("starting member {id:x}"))?;

        let (inbox, wakes) = channel();
        let shared = Arc::new(initial_state(id, identity.cluster_id, disk, machine, inbox));
        shared.pending.lock().set_runtime(tokio::runtime::Handle::current());

        let has_bound_key = config.tls.as_ref().is_some_and(|tls| tls.bound_key().is_some());
        let transport = Transport::new(config.tls.clone(), config.peer_addr.clone(), seeds);
        transport.attach(&shared);
        let outbox: Arc<dyn Outbox> = Arc::new(transport.clone());

        driver::start(shared.clone(), replica, log, wakes, outbox, TICK, dir_lock)
            .context("starting the store's threads")?;
        let store = Store::from_replica(shared.clone(), transport.clone(), config.limits);

        // These are never cancelled: they respond to pending requests when the member stops, and then finish.
        let draining_tasks = Tasks::until(&CancellationToken::new(), store.clone());
        draining_tasks.spawn("store-proposals", move |store| {
            transport::deliver_proposals(shared.clone(), transport.clone(), store.stopped())
        });
        if let Some(listener) = config.listener {
            store.serve_peers(&draining_tasks, listener, config.tls)?;
        }

        let tasks = Tasks::until(store.stop_token(), store.clone());
        tasks.spawn("store-promotion", reconfigure::auto_promote);
        tasks.spawn("store-removal", membership::stop_when_removed);
        tasks.spawn("store-leases", maintenance::expire_leases);
        tasks.spawn("store-compaction", maintenance::compact_and_enforce_quota);
        tasks.spawn("store-disk", maintenance::transfer_leadership_when_full);
        tasks.spawn("store-announce", move |store| membership::announce(store, identity.member.clone(), has_bound_key));
        if has_bound_key {
            tasks.spawn("store-discovery", move |store| discovery::run(store, config.contact_host.clone()));
        }
        Ok(store)
    }

    fn serve_peers(
        &self,
        tasks: &Tasks<Store>,
        listener: std::net::TcpListener,
        tls: Option<PeerTls>,
    ) -> anyhow::Result<()> {
        use tonic::service::interceptor::InterceptedService;
        use tonic::transport::Server;
        let mut server = Server::builder().tcp_nodelay(true);
        let members_only = MembersOnly::new(tls.clone());
        listener.set_nonblocking(true)?;
        let incoming = tokio::net::TcpListener::from_std(listener)?;

        let service = pb::peer_server::PeerServer::new(PeerService::new(self.clone()))
            .max_decoding_message_size(64 << 20)
            .max_encoding_message_size(64 << 20);
        let service = InterceptedService::new(service, members_only);

        let mut stopped = self.stopped();
        tasks.spawn_once("store-listener", async move {
            let stop = async move {
                let _ = stopped.wait_for(|is_stopped| *is_stopped).await;
            };
            let serving = server.add_service(service);
            let result = match tls {
                Some(tls) => serving.serve_with_incoming_shutdown(tls.accept(incoming), stop).await,
                None => {
                    let incoming = tonic::transport::server::TcpIncoming::from(incoming).with_nodelay(Some(true));
                    serving.serve_with_incoming_shutdown(incoming, stop).await
                }
            };
            result.context("serving the other members")
        });
        Ok(())
    }
}

/// Loads the write-ahead log, Raft's view of it, and the state machine from the newest snapshot.
fn load(disk: &Arc<dyn Disk>) -> anyhow::Result<(Log, RaftLog, Machine)> {
    let (log, recovered) = Log::open(disk.clone()).context("opening the store's log")?;
    if recovered.torn_bytes > 0 {
        tracing::warn!(
            "truncated a torn write of {} bytes at the end of the log (caused by a crash while writing)",
            recovered.torn_bytes
        );
    }

    let (machine, metadata) = match snapshot::newest(&**disk)? {
        Some(file) => {
            let (header, pairs) = snapshot::read(&**disk, &file)?;
            let metadata = snapshot::metadata(&header);
            (Machine::restore(header, pairs), metadata)
        }
        None => (Machine::new(), Default::default()),
    };

    recovered.check_no_gap(machine.index).context("opening the store's log")?;
    outgoing::remove_outdated(&**disk, &Default::default())?;
    Ok((log, RaftLog::new(metadata, recovered.hard_state, recovered.entries), machine))
}

/// The initial shared state of a member.
fn initial_state(id: MemberId, cluster_id: u64, disk: Arc<dyn Disk>, machine: Machine, inbox: Sender<Wake>) -> Shared {
    let index = machine.index;
    let revision = machine.kv.revision();
    let compacted = machine.kv.compacted();

    Shared {
        id,
        cluster_id,
        machine: RwLock::new(machine),
        hub: Hub::default(),
        disk,
        clock: Arc::new(BootClock),
        inbox,
        leadership: watch::Sender::new(Leadership { this: id, ..Default::default() }),
        applied: watch::Sender::new((index, revision)),
        applied_index: AtomicU64::new(index),
        committed_index: AtomicU64::new(index),
        lease_until: AtomicU64::new(0),
        swept: watch::Sender::new(compacted),
        lessor: Mutex::default(),
        lessor_changed: Notify::new(),
        failure: watch::Sender::new(None),
        failed: Default::default(),
        pending: Mutex::default(),
        pending_changed: Notify::new(),
        reads: Mutex::default(),
        disk_full: AtomicBool::new(false),
        write_timer: Default::default(),
        read_numbers: AtomicU64::new(Shared::first_read(rand::rng().random())),
        origin: rand::rng().random(),
        sizes: Sizes::default(),
        incoming: Mutex::default(),
        sending: Default::default(),
        counters: Counters::default(),
        last_heard_ms: Default::default(),
    }
}
