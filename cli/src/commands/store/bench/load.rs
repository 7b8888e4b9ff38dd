//! The loads: clients that each ask, wait for the answer, and ask again.

use super::measure::{Measured, Meter};
use super::pool::Pool;
use super::request::{CHECK, GRANT, RANGE, RANGE_KEYS, REVOKE, Target, Template};
use super::servers::Server;
use anyhow::Context as _;
use prost::Message as _;
use skiff_proto::etcd::etcdserverpb as pb;
use std::time::{Duration, Instant};

/// Keys that puts and gets choose from.
const KEYS: u64 = 10_000;
/// What is asked of a server, by how many clients.
#[derive(Clone, Copy, Debug)]
pub enum Load {
    /// Calls that do nothing.
    Floor(usize),
    Put(usize),
    Get(usize),
    GetSerializable(usize),
    /// All of a thousand keys at once.
    Range(usize),
    /// A compare and a put.
    Txn(usize),
    /// Three gets and a put.
    Mixed(usize),
    /// A lease granted, a key put under it, the lease revoked: three calls.
    LeaseChurn(usize),
    /// So many watchers of a key, and so many puts whose events are under way at once; the operations are events that arrived.
    Watch(usize, usize),
}

/// Numbers that look random and are the same in each run.
pub struct Numbers(u64);

impl Numbers {
    pub fn new(seed: u64) -> Numbers {
        Numbers(0x9e37_79b9_7f4a_7c15 ^ (seed + 1).wrapping_mul(0x1000_0001))
    }

    pub fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }
}

/// One client.
struct Client {
    numbers: Numbers,
    begun: Instant,
    /// The calls of the operation at hand that are answered.
    step: usize,
    lease: i64,
}

impl Load {
    pub fn name(&self) -> String {
        match self {
            Load::Floor(n) => format!("floor c={n}"),
            Load::Put(n) => format!("put c={n}"),
            Load::Get(n) => format!("get c={n}"),
            Load::GetSerializable(n) => format!("get-serial c={n}"),
            Load::Range(n) => format!("range-1000 c={n}"),
            Load::Txn(n) => format!("txn c={n}"),
            Load::Mixed(n) => format!("mixed c={n}"),
            Load::LeaseChurn(n) => format!("lease-churn c={n}"),
            Load::Watch(n, under_way) => format!("watch w={n} p={under_way}"),
        }
    }

    /// Puts the load on for a time.
    pub fn run(self, target: &mut Target, time: Duration, server: Option<&Server>) -> anyhow::Result<Measured> {
        if let Load::Watch(watchers, under_way) = self {
            return super::watch::run(self.name(), target, watchers, under_way, time, server);
        }
        let (Load::Floor(clients)
        | Load::Put(clients)
        | Load::Get(clients)
        | Load::GetSerializable(clients)
        | Load::Range(clients)
        | Load::Txn(clients)
        | Load::Mixed(clients)
        | Load::LeaseChurn(clients)
        | Load::Watch(clients, _)) = self;
        let meter = Meter::start(server);
        let begin = Instant::now();
        let mut clients: Vec<_> =
            (0..clients as u64).map(|i| Client { numbers: Numbers::new(i), begun: begin, step: 0, lease: 0 }).collect();
        let mut requests = Requests::new(self, target.value_bytes);
        let mut latencies = Vec::with_capacity(1 << 20);
        let connections = target.pool.connections.len();
        for (i, client) in clients.iter_mut().enumerate() {
            requests.ask(client, &mut target.pool, i % connections, i);
        }
        let (mut running, mut done) = (clients.len(), Vec::new());
        while running > 0 {
            target.pool.turn(Duration::from_secs(1), &mut done, &mut |_, _| {})?;
            let now = Instant::now();
            for (connection, answered) in done.drain(..) {
                let answer = answered
                    .answer
                    .with_context(|| format!("the server answered a call of {} with an error", self.name()))?;
                let client = &mut clients[answered.tag];
                if requests.answered(client, &answer)? {
                    latencies.push((now - client.begun).as_micros() as u32);
                    if now >= begin + time {
                        running -= 1;
                        continue;
                    }
                    client.begun = now;
                }
                target.pool.connections[connection].recycle(answer);
                requests.ask(client, &mut target.pool, connection, answered.tag);
            }
        }
        Ok(meter.stop(self.name(), latencies, begin.elapsed()))
    }
}

/// What the clients of a load ask.
struct Requests {
    load: Load,
    value_bytes: usize,
    first: Template,
    second: Template,
}

impl Requests {
    fn new(load: Load, value_bytes: usize) -> Requests {
        let put = Template::put("bench/", value_bytes, 0);
        let first = match load {
            Load::Floor(_) => Template::new(CHECK, &skiff_proto::health::HealthCheckRequest::default()),
            Load::Put(_) | Load::Watch(..) => put.clone(),
            Load::Get(_) | Load::Mixed(_) => Template::get(false),
            Load::GetSerializable(_) => Template::get(true),
            Load::Range(_) => {
                let (key, range_end) = ("range/".into(), "range0".into());
                Template::new(RANGE, &pb::RangeRequest { key, range_end, ..Default::default() })
            }
            Load::Txn(_) => Template::txn(value_bytes),
            Load::LeaseChurn(_) => Template::new(GRANT, &pb::LeaseGrantRequest { ttl: 60, id: 0 }),
        };
        Requests { load, value_bytes, first, second: put }
    }

    fn ask(&mut self, client: &mut Client, pool: &mut Pool, connection: usize, tag: usize) {
        let number = client.numbers.next();
        match (self.load, client.step) {
            (Load::LeaseChurn(_), 1) => {
                let mut put = Template::put("bench/", self.value_bytes, client.lease);
                put.call(pool, connection, tag, number % KEYS);
            }
            (Load::LeaseChurn(_), 2) => {
                let revoke = pb::LeaseRevokeRequest { id: client.lease };
                pool.connections[connection].call(REVOKE, tag, &revoke.encode_to_vec());
            }
            (Load::Mixed(_), _) if number & 3 == 0 => self.second.call(pool, connection, tag, (number >> 2) % KEYS),
            _ => self.first.call(pool, connection, tag, (number >> 2) % KEYS),
        }
    }

    /// Takes an answer in; whether the client's operation is over.
    fn answered(&self, client: &mut Client, answer: &[u8]) -> anyhow::Result<bool> {
        match self.load {
            Load::LeaseChurn(_) => {
                if client.step == 0 {
                    client.lease = pb::LeaseGrantResponse::decode(answer)?.id;
                }
                client.step = (client.step + 1) % 3;
                return Ok(client.step == 0);
            }
            Load::Range(_) => {
                anyhow::ensure!(answer.len() > RANGE_KEYS * self.value_bytes, "the range came back incomplete");
            }
            _ => {}
        }
        Ok(true)
    }
}
