//! Requests wait for their seats here: what [`skiff_api::fairness`] decides, done. Only those that come over the network: the control plane's own writes, and what nodes
//! report over their streams, are never held up.

mod keep;

pub use keep::{ensure, keep};

use skiff_daemon::metrics::{self, labels};

use crate::auth::user::UserInfo;
use crate::http::request::RequestInfo;
use crate::storage::follow::{Followed, Index};
use crate::storage::keys;
use crate::storage::objects::Objects;
use http::HeaderValue;
use serde_json::Value;
use skiff_api::fairness::{Asked, Begun, FlowSchema, GROUP, Level, Order, Place, Seat, Seats};
use skiff_api::status::Status;
use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// How long a request waits before it is told to come again; upstream gives it a quarter of the minute that a request has.
const WAIT_MAX: Duration = Duration::from_secs(15);
const FULL: &str = "Too many requests, please try again later.";

/// By what requests are classified, as the store has it.
#[derive(Default)]
struct Table {
    schemas: BTreeMap<String, FlowSchema>,
    levels: BTreeMap<String, Level>,
    order: Arc<Order>,
}

impl Index for Table {
    fn take(&mut self, key: &str, object: Option<&[u8]>) {
        let Some((resource, name)) = key.split_once('/') else { return };
        let object: Option<Value> = object.and_then(|bytes| serde_json::from_slice(bytes).ok());
        match (resource, object) {
            ("flowschemas", Some(object)) => drop(self.schemas.insert(name.into(), FlowSchema::read(&object))),
            ("flowschemas", None) => drop(self.schemas.remove(name)),
            ("prioritylevelconfigurations", Some(object)) => {
                drop(self.levels.insert(name.into(), Level::read(&object)))
            }
            ("prioritylevelconfigurations", None) => drop(self.levels.remove(name)),
            _ => return,
        }
        self.order = Arc::new(Order::new(&self.schemas, &self.levels));
    }
}

/// Tells a request that waits that it has a seat.
type Waiter = oneshot::Sender<Seat>;

/// The seats of this server.
#[derive(Debug)]
struct Hall {
    seats: Mutex<Arranged>,
    /// How many requests may be under way, in whole.
    size: u32,
    /// So that nobody can choose a name whose queues are those of somebody else.
    hasher: RandomState,
}

#[derive(Debug, Default)]
struct Arranged {
    seats: Seats<Waiter>,
    /// What they are arranged by.
    by: Arc<Order>,
}

impl Arranged {
    fn tell(&mut self, begun: Begun<Waiter>) {
        let mut begun = begun;
        while let Some((who, seat)) = begun.pop() {
            // Nobody is there any more: the next one.
            if let Err(seat) = who.send(seat) {
                begun.extend(self.seats.leave(seat, Duration::ZERO));
            }
        }
    }
}

impl Hall {
    fn lock(&self) -> MutexGuard<'_, Arranged> {
        self.seats.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The seats, arranged as the order has them.
    fn arranged(&self, order: &Arc<Order>) -> MutexGuard<'_, Arranged> {
        let mut arranged = self.lock();
        if !Arc::ptr_eq(&arranged.by, order) {
            let begun = arranged.seats.configure(order.limits(self.size));
            arranged.tell(begun);
            arranged.by = order.clone();
        }
        arranged
    }

    fn leave(&self, seat: Seat, took: Duration) {
        let mut arranged = self.lock();
        let begun = arranged.seats.leave(seat, took);
        arranged.tell(begun);
    }
}

/// A request's seat, given back when this is dropped.
#[derive(Debug)]
pub struct Held {
    hall: Arc<Hall>,
    seat: Option<Seat>,
    since: Instant,
}

impl Drop for Held {
    fn drop(&mut self) {
        if let Some(seat) = self.seat.take() {
            self.hall.leave(seat, self.since.elapsed());
        }
    }
}

/// A request that waits. Whoever gives up, or whose client goes, leaves no trace.
struct Waiting {
    hall: Arc<Hall>,
    place: Place,
    told: oneshot::Receiver<Seat>,
}

impl Waiting {
    /// None where it takes too long.
    async fn seat(mut self) -> Option<Held> {
        let seat = tokio::time::timeout(WAIT_MAX, &mut self.told).await.ok()?.ok()?;
        Some(Held { hall: self.hall.clone(), seat: Some(seat), since: Instant::now() })
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        let mut arranged = self.hall.lock();
        if !arranged.seats.withdraw(self.place)
            && let Ok(seat) = self.told.try_recv()
        {
            let begun = arranged.seats.leave(seat, Duration::ZERO);
            arranged.tell(begun);
        }
    }
}

/// By what a request was let in, or refused: the uids of its FlowSchema and its priority level, as the answer tells them.
#[derive(Clone, Debug)]
pub struct Class {
    pub schema: HeaderValue,
    pub level: HeaderValue,
}

/// What becomes of a request.
enum Way {
    Free,
    Seated(Held),
    Waits(Waiting),
    Refused,
}

/// Who is answered when; clones are the same one.
#[derive(Clone)]
pub struct Fairness {
    table: Followed<Table>,
    hall: Arc<Hall>,
}

/// Streams and proxies last as long as their clients like; upstream does not count them either.
fn is_long(info: &RequestInfo) -> bool {
    matches!(info.subresource.as_str(), "attach" | "exec" | "log" | "portforward" | "proxy")
}

fn asked<'a>(user: &'a UserInfo, info: &'a RequestInfo) -> Asked<'a> {
    Asked {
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
    /// `seats`: how many requests may be under way at the same time.
    pub fn new(seats: u32) -> Fairness {
        let hall = Hall { seats: Mutex::default(), size: seats, hasher: RandomState::new() };
        Fairness { table: Followed::default(), hall: Arc::new(hall) }
    }

    /// Follows the store until it stops.
    pub async fn follow(self, store: Objects) {
        let mut reached = self.table.reached();
        let arranging = async {
            // Who waits hears at once of what was configured, though nobody else comes.
            while reached.changed().await.is_ok() {
                self.table.with(|table| drop(self.hall.arranged(&table.order)));
            }
        };
        tokio::join!(self.table.clone().follow(store, format!("{}{GROUP}/", keys::ROOT)), arranging);
    }

    /// The seats of each limited priority level, in the Prometheus text format.
    pub fn metrics(&self) -> String {
        let levels = self.table.with(|table| table.order.limits(self.hall.size));
        let series = levels.iter().map(|(level, limits)| (labels(&[("priority_level", level)]), limits.nominal as f64));
        metrics::family("apiserver_flowcontrol_nominal_limit_seats", "Concurrency limit of a priority level.", series)
    }

    /// By what the request is let in, or is not; None for one that takes no seat, and where nothing is known yet.
    pub fn classify(&self, user: &UserInfo, info: &RequestInfo) -> Option<Class> {
        if is_long(info) {
            return None;
        }
        self.table.with(|table| {
            let class = table.order.classify(&asked(user, info))?;
            let uid = |uid: &str| HeaderValue::from_str(uid).ok();
            Some(Class { schema: uid(&class.schema.uid)?, level: uid(&class.level.uid)? })
        })
    }

    /// Returns when the request may be answered; its seat is held as long as what is returned. Nobody holds one while a client or another server is waited for: some
    /// clients never send what they announce, and would keep all others out.
    pub async fn enter(&self, user: &UserInfo, info: &RequestInfo) -> Result<Option<Held>, Status> {
        if is_long(info) {
            return Ok(None);
        }
        let seated = match self.way(user, info) {
            Way::Free => return Ok(None),
            Way::Seated(held) => Some(held),
            Way::Waits(waiting) => waiting.seat().await,
            Way::Refused => None,
        };
        seated.map(Some).ok_or_else(|| Status::too_many_requests(FULL, 1))
    }

    fn way(&self, user: &UserInfo, info: &RequestInfo) -> Way {
        self.table.with(|table| {
            // A server that has just begun knows no classes yet.
            let Some(class) = table.order.classify(&asked(user, info)) else { return Way::Free };
            let Some(level) = class.limited else { return Way::Free };
            let mut arranged = self.hall.arranged(&table.order);
            if let Some(seat) = arranged.seats.take(level) {
                return Way::Seated(Held { hall: self.hall.clone(), seat: Some(seat), since: Instant::now() });
            }
            let (sender, told) = oneshot::channel();
            let flow = self.hall.hasher.hash_one((&class.schema.name, class.flow));
            match arranged.seats.wait(level, flow, sender) {
                Ok(place) => Way::Waits(Waiting { hall: self.hall.clone(), place, told }),
                Err(_) => Way::Refused,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A seat is never lost, whenever a request gives up.
    #[tokio::test]
    async fn who_gives_up_gives_back() {
        let fairness = Fairness::new(1);
        let level = skiff_api::fairness::levels().remove(7);
        let schema = skiff_api::fairness::schemas().remove(11);
        let mut table = Table::default();
        table.take("prioritylevelconfigurations/global-default", Some(level.to_string().as_bytes()));
        table.take("flowschemas/global-default", Some(schema.to_string().as_bytes()));
        let order = table.order.clone();
        // One seat for each of the two levels, and none is lent.
        let level = order.limits(1).iter().position(|(name, _)| name == "global-default").unwrap();
        let wait = || {
            let (sender, told) = oneshot::channel();
            let place = fairness.hall.arranged(&order).seats.wait(level, 0, sender).unwrap();
            Waiting { hall: fairness.hall.clone(), place, told }
        };
        let mut first = Vec::new();
        while let Some(seat) = fairness.hall.arranged(&order).seats.take(level) {
            first.push(Held { hall: fairness.hall.clone(), seat: Some(seat), since: Instant::now() });
        }
        let (gone, told_and_gone, last) = (wait(), wait(), wait());
        drop(gone);
        first.pop();
        // It has the seat by now, and does not know it yet.
        drop(told_and_gone);
        let seat = tokio::time::timeout(Duration::from_secs(5), last.seat()).await.unwrap();
        assert!(seat.is_some());
    }

    /// What a request pays where nobody is busy: the search through all default schemas, a seat, and giving it back.
    #[test]
    fn a_free_seat_costs_little() {
        let fairness = Fairness::new(600);
        let mut table = Table::default();
        let all = [
            ("prioritylevelconfigurations", skiff_api::fairness::levels()),
            ("flowschemas", skiff_api::fairness::schemas()),
        ];
        for (place, object) in all.into_iter().flat_map(|(place, objects)| objects.into_iter().map(move |o| (place, o)))
        {
            let name = object["metadata"]["name"].as_str().unwrap_or_default();
            table.take(&format!("{place}/{name}"), Some(object.to_string().as_bytes()));
        }
        let groups = ["system:authenticated".to_owned()];
        let asked = Asked {
            user: "ann",
            groups: &groups,
            verb: "create",
            path: None,
            group: "",
            resource: "pods",
            subresource: "",
            namespace: "default",
        };
        let mut shortest = Duration::MAX;
        for _ in 0..20 {
            let began = Instant::now();
            for _ in 0..100 {
                let level = table.order.classify(&asked).and_then(|class| class.limited).unwrap();
                let seat = fairness.hall.arranged(&table.order).seats.take(level);
                drop(Held { hall: fairness.hall.clone(), seat: Some(seat.unwrap()), since: Instant::now() });
            }
            shortest = shortest.min(began.elapsed() / 100);
        }
        println!("a free seat costs {shortest:?}");
        assert!(shortest < Duration::from_micros(500), "{shortest:?}");
    }
}
