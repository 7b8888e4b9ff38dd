//! API Priority and Fairness: queues requests until their priority level has free concurrency (a seat), as decided by
//! [`skiff_api::fairness`]. Only HTTP requests are limited; in-process writes and node reports are never delayed.

use super::auth::user::UserInfo;
use crate::protocol::http::request::RequestInfo;
use crate::storage::keys;
use crate::storage::objects::ObjectStore;
use crate::storage::watch_cache::{Index, WatchCache};
use http::HeaderValue;
use parking_lot::{Mutex, MutexGuard};
use skiff_api::fairness::{
    Classifier, Dispatched, FlowRequest, FlowSchema, GROUP, PriorityLevel, QueuePosition, Seat, Seats,
};
use skiff_api::status::Status;
use skiff_daemon::metrics::{self, labels};
use skiff_daemon::tasks::TaskResult;
use skiff_json::Value;
use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// Maximum queueing time before a 429. Upstream uses a quarter of the one-minute request timeout.
const WAIT_MAX: Duration = Duration::from_secs(15);
const OVERLOADED_MESSAGE: &str = "Too many requests, please try again later.";

/// Cache of the FlowSchemas and priority levels.
#[derive(Default)]
struct Table {
    schemas: BTreeMap<String, FlowSchema>,
    levels: BTreeMap<String, PriorityLevel>,
    classifier: Arc<Classifier>,
}

impl Index for Table {
    fn apply(&mut self, key: &str, object: Option<&[u8]>) {
        let Some((resource, name)) = key.split_once('/') else { return };
        let object: Option<Value> = object.and_then(|bytes| skiff_json::from_slice(bytes).ok());

        match (resource, object) {
            ("flowschemas", Some(object)) => {
                self.schemas.insert(name.into(), FlowSchema::read(&object));
            }
            ("flowschemas", None) => {
                self.schemas.remove(name);
            }
            ("prioritylevelconfigurations", Some(object)) => {
                self.levels.insert(name.into(), PriorityLevel::read(&object));
            }
            ("prioritylevelconfigurations", None) => {
                self.levels.remove(name);
            }
            _ => return,
        }

        self.classifier = Arc::new(Classifier::new(&self.schemas, &self.levels));
    }
}

/// Delivers a seat to a queued request.
type Waiter = oneshot::Sender<Seat>;

/// The seats of this server.
#[derive(Debug)]
struct SeatPool {
    seats: Mutex<ConfiguredSeats>,
    /// Maximum requests in flight.
    size: u32,
    /// Randomized, so that a client cannot choose a name that shares another flow's queues.
    hasher: RandomState,
}

#[derive(Debug, Default)]
struct ConfiguredSeats {
    seats: Seats<Waiter>,
    /// The configuration that the seats currently reflect.
    classifier: Arc<Classifier>,
}

impl ConfiguredSeats {
    fn dispatch(&mut self, mut dispatched: Dispatched<Waiter>) {
        while let Some((waiter, seat)) = dispatched.pop() {
            // The request was cancelled, so pass the seat on.
            if let Err(seat) = waiter.send(seat) {
                dispatched.extend(self.seats.release(seat, Duration::ZERO));
            }
        }
    }
}

impl SeatPool {
    fn lock(&self) -> MutexGuard<'_, ConfiguredSeats> {
        self.seats.lock()
    }

    /// Locks the seats, reconfiguring them first if `classifier` changed.
    fn configured(&self, classifier: &Arc<Classifier>) -> MutexGuard<'_, ConfiguredSeats> {
        let mut configured = self.lock();
        if !Arc::ptr_eq(&configured.classifier, classifier) {
            let dispatched = configured.seats.configure(classifier.limits(self.size));
            configured.dispatch(dispatched);
            configured.classifier = classifier.clone();
        }
        configured
    }

    fn release_seat(&self, seat: Seat, held_for: Duration) {
        let mut configured = self.lock();
        let dispatched = configured.seats.release(seat, held_for);
        configured.dispatch(dispatched);
    }
}

/// A request's seat, released on drop.
#[derive(Debug)]
pub struct SeatGuard {
    pool: Arc<SeatPool>,
    seat: Option<Seat>,
    acquired_at: Instant,
}

impl Drop for SeatGuard {
    fn drop(&mut self) {
        if let Some(seat) = self.seat.take() {
            self.pool.release_seat(seat, self.acquired_at.elapsed());
        }
    }
}

/// A queued request. Dropping it withdraws the request and releases any seat that it received.
struct QueuedRequest {
    pool: Arc<SeatPool>,
    position: QueuePosition,
    receiver: oneshot::Receiver<Seat>,
}

impl QueuedRequest {
    /// Returns `None` on timeout.
    async fn seat(mut self) -> Option<SeatGuard> {
        let seat = tokio::time::timeout(WAIT_MAX, &mut self.receiver).await.ok()?.ok()?;
        Some(SeatGuard { pool: self.pool.clone(), seat: Some(seat), acquired_at: Instant::now() })
    }
}

impl Drop for QueuedRequest {
    fn drop(&mut self) {
        let mut configured = self.pool.lock();
        let was_queued = configured.seats.withdraw(self.position);
        if !was_queued && let Ok(seat) = self.receiver.try_recv() {
            let dispatched = configured.seats.release(seat, Duration::ZERO);
            configured.dispatch(dispatched);
        }
    }
}

/// The UIDs of a request's FlowSchema and priority level, for the response headers.
#[derive(Clone, Debug)]
pub struct FlowClass {
    pub schema: HeaderValue,
    pub level: HeaderValue,
}

/// The admission decision for a request.
enum Admission {
    Exempt,
    Seated(SeatGuard),
    Queued(QueuedRequest),
    Rejected,
}

/// The Priority and Fairness limiter. Clones share the same state.
#[derive(Clone)]
pub struct Fairness {
    table: WatchCache<Table>,
    pool: Arc<SeatPool>,
}

/// Streams and proxies are long-running and exempt, as upstream.
fn is_long_running(info: &RequestInfo) -> bool {
    matches!(info.subresource.as_str(), "attach" | "exec" | "log" | "portforward" | "proxy")
}

fn flow_attributes<'a>(user: &'a UserInfo, info: &'a RequestInfo) -> FlowRequest<'a> {
    FlowRequest {
        user: &user.name,
        groups: &user.groups,
        verb: &info.verb,
        path: (!info.is_resource).then_some(info.path.as_str()),
        group: &info.group,
        resource: &info.resource,
        subresource: &info.subresource,
        namespace: &info.namespace,
    }
}

impl Fairness {
    /// Changes whenever the cached flow schemas or priority levels do.
    pub fn changes(&self) -> tokio::sync::watch::Receiver<skiff_store::Revision> {
        self.table.reached()
    }

    /// `seats` is the maximum number of requests in flight.
    pub fn new(seats: u32) -> Fairness {
        let pool = SeatPool { seats: Mutex::default(), size: seats, hasher: RandomState::new() };
        Fairness { table: WatchCache::default(), pool: Arc::new(pool) }
    }

    /// Watches the store until it stops.
    pub async fn follow(self, store: ObjectStore) -> TaskResult {
        let mut revisions = self.table.reached();
        let reconfiguring = async {
            // Apply configuration changes to queued requests immediately, without waiting for a new request.
            while revisions.changed().await.is_ok() {
                self.table.with(|table| drop(self.pool.configured(&table.classifier)));
            }
        };
        tokio::join!(self.table.clone().follow(store, format!("{}{GROUP}/", keys::ROOT)), reconfiguring).0
    }

    /// The seats of each limited priority level, in the Prometheus text format.
    pub fn metrics(&self) -> String {
        let levels = self.table.with(|table| table.classifier.limits(self.pool.size));
        let series = levels.iter().map(|(level, limits)| (labels(&[("priority_level", level)]), limits.nominal as f64));
        metrics::family("apiserver_flowcontrol_nominal_limit_seats", "Concurrency limit of a priority level.", series)
    }

    /// Classifies a request. Returns `None` for exempt long-running requests, and before the configuration is loaded.
    pub fn classify(&self, user: &UserInfo, info: &RequestInfo) -> Option<FlowClass> {
        if is_long_running(info) {
            return None;
        }
        self.table.with(|table| {
            let class = table.classifier.classify(&flow_attributes(user, info))?;
            let uid = |uid: &str| HeaderValue::from_str(uid).ok();
            Some(FlowClass { schema: uid(&class.schema.uid)?, level: uid(&class.level.uid)? })
        })
    }

    /// Waits for a seat, which is held until the returned guard is dropped. Callers must not hold it while waiting for
    /// a client or another server, or stalled clients could take all seats.
    pub async fn acquire_seat(&self, user: &UserInfo, info: &RequestInfo) -> Result<Option<SeatGuard>, Status> {
        if is_long_running(info) {
            return Ok(None);
        }
        let guard = match self.try_admit(user, info) {
            Admission::Exempt => return Ok(None),
            Admission::Seated(guard) => Some(guard),
            Admission::Queued(request) => request.seat().await,
            Admission::Rejected => None,
        };
        guard.map(Some).ok_or_else(|| Status::too_many_requests(OVERLOADED_MESSAGE, 1))
    }

    fn try_admit(&self, user: &UserInfo, info: &RequestInfo) -> Admission {
        self.table.with(|table| {
            // The configuration is not loaded yet after startup.
            let Some(class) = table.classifier.classify(&flow_attributes(user, info)) else { return Admission::Exempt };
            let Some(level) = class.limited else { return Admission::Exempt };

            let mut configured = self.pool.configured(&table.classifier);
            if let Some(seat) = configured.seats.take(level) {
                return Admission::Seated(SeatGuard {
                    pool: self.pool.clone(),
                    seat: Some(seat),
                    acquired_at: Instant::now(),
                });
            }

            let (sender, receiver) = oneshot::channel();
            let flow = self.pool.hasher.hash_one((&class.schema.name, class.flow));
            match configured.seats.enqueue(level, flow, sender) {
                Ok(position) => Admission::Queued(QueuedRequest { pool: self.pool.clone(), position, receiver }),
                Err(_) => Admission::Rejected,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A seat is never leaked, whenever a request is cancelled.
    #[tokio::test]
    async fn cancelled_request_releases_its_seat() {
        let fairness = Fairness::new(1);
        let level = skiff_api::fairness::levels().remove(7);
        let schema = skiff_api::fairness::schemas().remove(11);
        let mut table = Table::default();
        table.apply("prioritylevelconfigurations/global-default", Some(level.to_string().as_bytes()));
        table.apply("flowschemas/global-default", Some(schema.to_string().as_bytes()));
        let classifier = table.classifier.clone();

        // One seat for each of the two levels, and none is lent.
        let level = classifier.limits(1).iter().position(|(name, _)| name == "global-default").unwrap();
        let enqueue = || {
            let (sender, receiver) = oneshot::channel();
            let position = fairness.pool.configured(&classifier).seats.enqueue(level, 0, sender).unwrap();
            QueuedRequest { pool: fairness.pool.clone(), position, receiver }
        };

        let mut held_seats = Vec::new();
        while let Some(seat) = fairness.pool.configured(&classifier).seats.take(level) {
            held_seats.push(SeatGuard { pool: fairness.pool.clone(), seat: Some(seat), acquired_at: Instant::now() });
        }

        let cancelled = enqueue();
        let cancelled_after_grant = enqueue();
        let last = enqueue();
        drop(cancelled);
        held_seats.pop();

        // It has been assigned a seat but has not received it yet.
        drop(cancelled_after_grant);
        let seat = skiff_test_support::soon(last.seat()).await;

        assert!(seat.is_some());
    }

    /// The cost of an uncontended request: classification against the default schemas, and taking and releasing a seat.
    #[test]
    fn uncontended_seat_is_cheap() {
        let fairness = Fairness::new(600);
        let mut table = Table::default();
        let defaults = [
            ("prioritylevelconfigurations", skiff_api::fairness::levels()),
            ("flowschemas", skiff_api::fairness::schemas()),
        ];
        for (resource, object) in defaults
            .into_iter()
            .flat_map(|(resource, objects)| objects.into_iter().map(move |object| (resource, object)))
        {
            let name = object["metadata"]["name"].as_str().unwrap_or_default();
            table.apply(&format!("{resource}/{name}"), Some(object.to_string().as_bytes()));
        }
        let groups = ["system:authenticated".to_owned()];
        let flow_attributes = FlowRequest {
            user: "ann",
            groups: &groups,
            verb: "create",
            path: None,
            group: "",
            resource: "pods",
            subresource: "",
            namespace: "default",
        };
        let cpu_time = || {
            let schedstat = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
            Duration::from_nanos(schedstat.split(' ').next().unwrap().parse().unwrap())
        };

        let before = cpu_time();
        for _ in 0..2000 {
            let level = table.classifier.classify(&flow_attributes).and_then(|class| class.limited).unwrap();
            let seat = fairness.pool.configured(&table.classifier).seats.take(level);
            drop(SeatGuard { pool: fairness.pool.clone(), seat: Some(seat.unwrap()), acquired_at: Instant::now() });
        }

        let cost = (cpu_time() - before) / 2000;
        assert!(cost < Duration::from_micros(500), "a free seat costs {cost:?} of CPU time");
    }
}
