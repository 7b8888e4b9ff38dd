//! State and event loop of one seeded run of the control plane simulation.
//!
//! Every step is an event at a simulated time. Each event runs to completion before the next, so only the seed
//! determines what happens, regardless of the store's threads. Other events interleave between a plan and its writes, a
//! write and its response, and a write and its arrival in a view.

use crate::invariants::{Checks, Violation, shape};
use crate::leader::{Leader, Pending};
use crate::loads::{self, Loads};
use crate::members::{self, Members};
use crate::nodes::Nodes;
use crate::order::{self, ScriptedWrite};
use crate::plays::{self, Play};
use crate::rng::Rng;
use crate::servers::{SERVERS, Server};
use crate::{claims, clients};
use jiff::Timestamp;
use skiff_apiserver::feed::Feed;
use skiff_apiserver::node::NoNodes;
use skiff_apiserver::{
    ApiServer, Client, Clock, Config, Entropy, Environment, Select, TokenSigner, UsageSource, UserInfo,
};
use skiff_objects::feed::FeedEvent;
use skiff_objects::object::Resource;
use skiff_reconcile::Settings;
use skiff_view::{Change, Key, View};
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};

/// The time at which client writes and faults stop.
const CALM_MS: i64 = 30_000;
/// Everything must settle within `SETTLE_MS` after that, and is then observed for `REST_MS`.
const SETTLE_MS: i64 = 900_000;
const REST_MS: i64 = 200_000;

/// Schedulable pods must be bound by then.
const PLACED_MS: i64 = 120_000;

/// A simulation event.
pub enum Event {
    /// Delivers the oldest undelivered write to a server's view.
    Deliver(usize),
    Client,
    /// The next write of a scripted chain.
    Wish(usize),
    /// The leader crashes mid-operation.
    LeaderEnds,
    /// A server becomes leader.
    LeaderBegins,
    /// Pending work of the leader of a term.
    Leader(u64, Pending),
    NodeFails(usize),
    NodeRecovers(usize),
    NodeReports(usize),
    NodeRemoved(usize),
    /// A pod fault.
    PodFault,
    /// A node syncs one of its pods.
    Pod(usize, Key, String),
    /// A volume's node syncs it.
    Disk(Key),
    /// Node liveness is evaluated.
    Judge,
    /// Nodes report pod usage.
    Measure,
    /// Faults stop.
    Calm,
    /// All pending pods are checked.
    Look,
}

/// The simulated clock, in milliseconds since a fixed start.
#[derive(Default)]
struct SimClock(AtomicI64);

/// 15 seconds before a full hour, so that CronJobs fire during the faults.
const BEGIN_MS: i64 = 1_800_000_000_000 - 15_000;

impl Clock for SimClock {
    fn now(&self) -> Timestamp {
        Timestamp::from_millisecond(BEGIN_MS + self.0.load(Ordering::Relaxed)).unwrap_or(Timestamp::UNIX_EPOCH)
    }
}

struct SimEntropy(Mutex<Rng>);

impl Entropy for SimEntropy {
    fn next(&self) -> u64 {
        self.0.lock().unwrap_or_else(|e| e.into_inner()).next()
    }
}

pub struct World {
    pub rng: Rng,
    pub api: ApiServer,
    pub admin: Client,
    clock: Arc<SimClock>,
    feed: Feed,
    pub servers: Vec<Server>,
    /// The store's current state, without lag.
    pub truth: View,
    pub checks: Checks,
    pub nodes: Nodes,
    /// The clients' favourite actions in this seed.
    pub favourites: [u64; 2],
    pub play: Play,
    pub members: Members,
    pub loads: Loads,
    /// Scripted writes, used in place of random clients.
    pub wishes: Vec<VecDeque<ScriptedWrite>>,
    pub leader: Option<Leader>,
    /// The number of the current or last leader.
    pub epoch: u64,
    pub settings: Arc<Settings>,
    pub now_ms: i64,
    events: BTreeMap<(i64, u64), Event>,
    sequence: u64,
    pub calm: bool,
    last_write_ms: i64,
    trace: bool,
    /// A hash of all events.
    pub digest: u64,
    pub count: u64,
}

impl World {
    async fn new(seed: u64, play: Play) -> World {
        let clock = Arc::new(SimClock::default());
        let entropy = SimEntropy(Mutex::new(Rng::new(seed ^ 0xe47)));
        let mut config = Config::new(Arc::new(TokenSigner::generate("https://kubernetes.default.svc")));
        config.outside = Environment::new(clock.clone(), Arc::new(entropy));
        config.endpoints = vec![([192, 0, 2, 1], 6443).into()];

        // A range so small that address collisions are frequent.
        config.service_cidr = "10.43.0.0/28".parse().expect("a valid range");
        let loads = Loads::default();
        let usage = loads.usage.clone();
        config.usage = Some(UsageSource(Arc::new(move || usage.lock().unwrap_or_else(|e| e.into_inner()).clone())));

        let store = skiff_store::Store::in_memory().await;
        let api = ApiServer::new(config, store, Arc::new(NoNodes)).unwrap_or_else(|e| panic!("{e:#}"));
        api.ready().await;
        let admin = api.client(UserInfo::apiserver()).with_manager("kubectl");

        // The last object that a server creates at bootstrap.
        let slices = clients::kind("discovery.k8s.io", "endpointslices");
        while admin.find(&slices, "default", "kubernetes").await.ok().flatten().is_none() {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
        let flows = clients::kind("flowcontrol.apiserver.k8s.io", "flowschemas");
        let has_conditions = |flow: &skiff_json::Value| flow["status"]["conditions"].is_array();
        while !admin.list(&flows, &Select::all()).await.is_ok_and(|list| list.items.iter().all(has_conditions)) {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }

        let settings = Settings {
            ca: "the authority".into(),
            eviction_grace_ms: 1500,
            stateful_failover: skiff_failover::fencing::Failover::Fence,
            event_ttl_seconds: 86_400,
            balancer_pool: Vec::new(),
            virtual_ip: None,
            pod_ranges: vec![skiff_reconcile::PodRange::of([10, 42, 0, 0], 16)],
        };

        let mut rng = Rng::new(seed);
        let feed = Feed::new(api.objects().clone());
        let mut nodes = Nodes::new(&mut rng);
        let favourites = [rng.below(100), rng.below(100)];
        let wishes = play.wishes(&mut rng);
        if let Play::Wishes(order) = play {
            rng = Rng::new(order);
            nodes.steady = rng.chance(300);
        }
        nodes.steady &= !play.has_members();

        World {
            rng,
            admin,
            clock,
            feed,
            servers: (0..SERVERS).map(|_| Server::new()).collect(),
            truth: View::default(),
            checks: Checks::default(),
            nodes,
            favourites,
            play,
            members: Members::default(),
            loads,
            wishes,
            leader: None,
            epoch: 0,
            settings: Arc::new(settings),
            now_ms: 0,
            events: BTreeMap::new(),
            sequence: 0,
            calm: false,
            last_write_ms: 0,
            trace: std::env::var_os("SKIFF_SIM_TRACE").is_some(),
            digest: 0xcbf2_9ce4_8422_2325,
            count: 0,
            api,
        }
    }

    /// Schedules an event after a delay.
    pub fn after(&mut self, ms: i64, event: Event) {
        self.sequence += 1;
        self.events.insert((self.now_ms + ms.max(0), self.sequence), event);
    }

    /// Schedules an event after a random delay.
    pub fn soon(&mut self, most_ms: u64, event: Event) {
        let ms = self.rng.below(most_ms.max(1)) as i64;
        self.after(ms, event);
    }

    pub fn now(&self) -> Timestamp {
        self.clock.now()
    }

    /// Writes to the trace and adds to the digest.
    pub fn log(&mut self, what: &str) {
        for byte in what.bytes().chain(self.now_ms.to_le_bytes()) {
            self.digest = (self.digest ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
        if self.trace {
            println!("{:>9} ms  {what}", self.now_ms);
        }
    }

    /// Ingests the writes since the last call. `truth` shows them at once, and the views after a delay.
    pub async fn ingest(&mut self) -> Result<(), Violation> {
        let wanted = self.api.store().revision();
        if self.truth.revision >= wanted {
            return Ok(());
        }

        let mut batch = Vec::new();
        while self.truth.revision < wanted {
            let Some(event) = self.feed.next().await else { break };
            match event {
                FeedEvent::Reset => {
                    self.truth = View::default();
                    batch.push(FeedEvent::Reset);
                }
                FeedEvent::Reached(revision) => self.truth.revision = revision,
                kinds @ FeedEvent::Kinds(_) => batch.push(kinds),
                FeedEvent::Object { resource, key, json } => {
                    let before = self.truth.clone();
                    let change = self.truth.apply(&resource, &key, json.as_deref());
                    let change = change.map_err(|e| Violation::new("stored objects can be decoded", e.to_string()))?;
                    self.changed(&resource, &before, &change)?;
                    batch.push(FeedEvent::Object { resource, key, json });
                }
            }
        }

        batch.push(FeedEvent::Reached(self.truth.revision));
        let batch = Arc::new(batch);
        for server in 0..SERVERS {
            self.servers[server].wrote(batch.clone());
            let leads = self.leader.as_ref().is_some_and(|leader| leader.server == server);
            self.soon(if leads { 150 } else { 1500 }, Event::Deliver(server));
        }
        self.last_write_ms = self.now_ms;
        self.checks.between_plans(&self.truth, self.now_ms)
    }

    fn changed(&mut self, resource: &Resource, before: &View, change: &Change) -> Result<(), Violation> {
        self.log(&format!("      {} {}{}", resource.plural, change.key, if change.gone { " gone" } else { "" }));
        self.checks.changed(before, &self.truth, change, self.now_ms)?;
        match resource.plural.as_str() {
            "pods" => Nodes::on_pod_change(self, change),
            "nodes" => Nodes::on_node_change(self, change),
            "persistentvolumeclaims" | "persistentvolumes" => claims::on_change(self, change),
            _ => {}
        }
        Ok(())
    }

    async fn step(&mut self, event: Event) -> Result<(), Violation> {
        match event {
            Event::Deliver(server) => {
                self.servers[server].deliver().await;
                if self.leader.as_ref().is_some_and(|leader| leader.server == server) {
                    Leader::wake_all(self);
                }
            }
            Event::Client => {
                if !self.calm {
                    plays::act(self).await;
                    self.soon(self.play.pause_ms(), Event::Client);
                }
            }
            Event::Wish(chain) => {
                if order::write(self, chain).await {
                    self.soon(4000, Event::Wish(chain));
                }
            }
            Event::LeaderEnds => Leader::end(self),
            Event::LeaderBegins => Leader::begin(self),
            Event::Leader(epoch, pending) => Leader::act(self, epoch, pending).await?,
            Event::NodeFails(node) => Nodes::fail(self, node),
            Event::NodeRecovers(node) => Nodes::recover(self, node).await,
            Event::NodeReports(node) => Nodes::report(self, node).await,
            Event::NodeRemoved(node) => Nodes::removed(self, node).await?,
            Event::Pod(node, key, uid) => Nodes::pod(self, node, &key, &uid).await,
            Event::Disk(volume) => claims::disk(self, &volume).await?,
            Event::PodFault => Nodes::inject_pod_fault(self).await,
            Event::Judge => Leader::judge(self),
            Event::Measure => loads::measure(self),
            Event::Calm => self.calm().await,
            Event::Look => self.checks.waiting(&self.truth, self.now_ms)?,
        }

        self.count += 1;
        if let Some(broken) = self.members.broken.take() {
            return Err(broken);
        }
        self.ingest().await
    }

    async fn calm(&mut self) {
        self.log("calm");
        self.calm = true;
        self.checks.calm();
        Nodes::calm(self).await;
        clients::leave(self).await;
        loads::leave(self).await;
        Leader::begin(self);
    }

    async fn begin(&mut self) -> Result<(), Violation> {
        self.ingest().await?;
        for node in 0..self.nodes.list.len() {
            Nodes::recover(self, node).await;
            self.ingest().await?;
        }

        self.after(0, Event::LeaderBegins);
        match self.wishes.len() {
            0 => {
                plays::begin(self).await;
                self.ingest().await?;
                self.soon(500, Event::Client);
                self.soon(10_000, Event::PodFault);
            }
            chains => (0..chains).for_each(|chain| self.soon(8000, Event::Wish(chain))),
        }
        if self.play == Play::Members {
            self.soon(10_000, Event::PodFault);
        }

        self.after(CALM_MS, Event::Calm);
        self.after(CALM_MS + PLACED_MS, Event::Look);
        if self.rng.chance(600) {
            self.soon(20_000, Event::LeaderEnds);
        }
        if !self.nodes.steady {
            let node = self.rng.below(self.nodes.list.len() as u64) as usize;
            self.soon(20_000, Event::NodeFails(node));
        }
        Ok(())
    }

    async fn simulate(&mut self) -> Result<(), Violation> {
        self.begin().await?;
        let end = CALM_MS + SETTLE_MS;

        while let Some(((at, _), event)) = self.events.pop_first() {
            if at > end {
                break;
            }
            self.now_ms = self.now_ms.max(at);
            self.clock.0.store(self.now_ms, Ordering::Relaxed);
            self.step(event).await?;
        }

        if end - self.last_write_ms < REST_MS {
            let detail = format!("the last write was {} ms before the end", end - self.last_write_ms);
            return Err(Violation::new(crate::invariants::SETTLES, detail));
        }
        members::complete(&self.truth)?;
        loads::sized(self)?;
        self.checks.at_rest(&self.truth)
    }
}

/// Runs a seed and returns its event count and digest.
pub async fn run(seed: u64, play: Play) -> Result<(u64, u64), Violation> {
    let mut world = World::new(seed, play).await;
    world.simulate().await?;
    Ok((world.count, world.digest))
}

/// Runs a seed's scripted writes in one order. Returns the event count and a summary of the settled state.
pub async fn run_scripted(seed: u64, order: u64) -> Result<(u64, Vec<String>), Violation> {
    let mut world = World::new(seed, Play::Wishes(order)).await;
    world.simulate().await?;
    Ok((world.count, shape(&world.truth)))
}
