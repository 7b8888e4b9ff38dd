//! Closed-loop workloads of the store benchmark: each client sends a request, waits for the response, and repeats.

use super::measure::{CpuMeter, LoadResult};
use super::pool::ConnectionPool;
use super::request::{BenchTarget, CHECK, GRANT, RANGE, RANGE_KEYS, REVOKE, RequestTemplate};
use super::servers::Server;
use anyhow::Context as _;
use prost::Message as _;
use skiff_proto::etcd::etcdserverpb as pb;
use std::time::{Duration, Instant};

/// The number of keys that puts and gets choose from.
const KEYS: u64 = 10_000;
/// A workload and its number of clients.
#[derive(Clone, Copy, Debug)]
pub enum Workload {
    /// No-op calls.
    Floor(usize),
    Put(usize),
    Get(usize),
    GetSerializable(usize),
    /// A range read of a thousand keys.
    Range(usize),
    /// A compare and a put.
    Txn(usize),
    /// Three gets and a put.
    Mixed(usize),
    /// Three calls: grant a lease, put a key with it, and revoke it.
    LeaseChurn(usize),
    /// The number of watchers of one key, and of puts in flight. Each delivered event counts as an operation.
    Watch(usize, usize),
}

/// A deterministic pseudo-random generator (xorshift).
pub struct XorShift(u64);

impl XorShift {
    pub fn new(seed: u64) -> XorShift {
        XorShift(0x9e37_79b9_7f4a_7c15 ^ (seed + 1).wrapping_mul(0x1000_0001))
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
    rng: XorShift,
    started_at: Instant,
    /// The number of completed calls in the current operation.
    step: usize,
    lease: i64,
}

impl Workload {
    pub fn name(&self) -> String {
        match self {
            Workload::Floor(clients) => format!("floor c={clients}"),
            Workload::Put(clients) => format!("put c={clients}"),
            Workload::Get(clients) => format!("get c={clients}"),
            Workload::GetSerializable(clients) => format!("get-serial c={clients}"),
            Workload::Range(clients) => format!("range-1000 c={clients}"),
            Workload::Txn(clients) => format!("txn c={clients}"),
            Workload::Mixed(clients) => format!("mixed c={clients}"),
            Workload::LeaseChurn(clients) => format!("lease-churn c={clients}"),
            Workload::Watch(watchers, in_flight) => format!("watch w={watchers} p={in_flight}"),
        }
    }

    /// Runs the workload for the given time.
    pub fn run(
        self,
        target: &mut BenchTarget,
        duration: Duration,
        server: Option<&Server>,
    ) -> anyhow::Result<LoadResult> {
        if let Workload::Watch(watchers, in_flight) = self {
            return super::watch::run(self.name(), target, watchers, in_flight, duration, server);
        }
        let (Workload::Floor(clients)
        | Workload::Put(clients)
        | Workload::Get(clients)
        | Workload::GetSerializable(clients)
        | Workload::Range(clients)
        | Workload::Txn(clients)
        | Workload::Mixed(clients)
        | Workload::LeaseChurn(clients)
        | Workload::Watch(clients, _)) = self;

        let meter = CpuMeter::start(server);
        let start = Instant::now();
        let mut clients: Vec<_> = (0..clients as u64)
            .map(|index| Client { rng: XorShift::new(index), started_at: start, step: 0, lease: 0 })
            .collect();
        let mut requests = Requests::new(self, target.value_bytes);
        let mut latencies = Vec::with_capacity(1 << 20);

        let connections = target.pool.connections.len();
        for (index, client) in clients.iter_mut().enumerate() {
            requests.send_next(client, &mut target.pool, index % connections, index);
        }

        let mut running = clients.len();
        let mut completions = Vec::new();
        while running > 0 {
            target.pool.poll_once(Duration::from_secs(1), &mut completions, &mut |_, _| {})?;
            let now = Instant::now();
            for (connection, completed) in completions.drain(..) {
                let response = completed
                    .response
                    .with_context(|| format!("the server returned an error for a call of {}", self.name()))?;
                let client = &mut clients[completed.tag];
                if requests.handle_response(client, &response)? {
                    latencies.push((now - client.started_at).as_micros() as u32);
                    if now >= start + duration {
                        running -= 1;
                        continue;
                    }
                    client.started_at = now;
                }
                target.pool.connections[connection].recycle(response);
                requests.send_next(client, &mut target.pool, connection, completed.tag);
            }
        }
        Ok(meter.stop(self.name(), latencies, start.elapsed()))
    }
}

/// The request templates of a workload.
struct Requests {
    load: Workload,
    value_bytes: usize,
    first: RequestTemplate,
    second: RequestTemplate,
}

impl Requests {
    fn new(load: Workload, value_bytes: usize) -> Requests {
        let put = RequestTemplate::put("bench/", value_bytes, 0);
        let first = match load {
            Workload::Floor(_) => RequestTemplate::new(CHECK, &skiff_proto::health::HealthCheckRequest::default()),
            Workload::Put(_) | Workload::Watch(..) => put.clone(),
            Workload::Get(_) | Workload::Mixed(_) => RequestTemplate::get(false),
            Workload::GetSerializable(_) => RequestTemplate::get(true),
            Workload::Range(_) => {
                let key = "range/".into();
                let range_end = "range0".into();
                RequestTemplate::new(RANGE, &pb::RangeRequest { key, range_end, ..Default::default() })
            }
            Workload::Txn(_) => RequestTemplate::txn(value_bytes),
            Workload::LeaseChurn(_) => RequestTemplate::new(GRANT, &pb::LeaseGrantRequest { ttl: 60, id: 0 }),
        };
        Requests { load, value_bytes, first, second: put }
    }

    fn send_next(&mut self, client: &mut Client, pool: &mut ConnectionPool, connection: usize, tag: usize) {
        let number = client.rng.next();
        match (self.load, client.step) {
            (Workload::LeaseChurn(_), 1) => {
                let mut put = RequestTemplate::put("bench/", self.value_bytes, client.lease);
                put.call(pool, connection, tag, number % KEYS);
            }
            (Workload::LeaseChurn(_), 2) => {
                let revoke = pb::LeaseRevokeRequest { id: client.lease };
                pool.connections[connection].call(REVOKE, tag, &revoke.encode_to_vec());
            }
            (Workload::Mixed(_), _) if number & 3 == 0 => self.second.call(pool, connection, tag, (number >> 2) % KEYS),
            _ => self.first.call(pool, connection, tag, (number >> 2) % KEYS),
        }
    }

    /// Handles a response. Returns whether the client's operation is complete.
    fn handle_response(&self, client: &mut Client, response: &[u8]) -> anyhow::Result<bool> {
        match self.load {
            Workload::LeaseChurn(_) => {
                if client.step == 0 {
                    client.lease = pb::LeaseGrantResponse::decode(response)?.id;
                }
                client.step = (client.step + 1) % 3;
                return Ok(client.step == 0);
            }
            Workload::Range(_) => {
                anyhow::ensure!(response.len() > RANGE_KEYS * self.value_bytes, "the range response is incomplete");
            }
            _ => {}
        }
        Ok(true)
    }
}
