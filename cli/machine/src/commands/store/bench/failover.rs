//! Three-member store benchmark: puts through the leader, and write unavailability after it is killed or frozen.
//!
//! Two clients write small values back to back, each through one of the surviving members. An outage lasts from the
//! signal to the first response to a put sent after it.

use super::keys::probe;
use super::load::Workload;
use super::measure::LoadResult;
use super::pool::ConnectionPool;
use super::request::BenchTarget;
use super::servers::{Member, Server, ServerKind, members};
use anyhow::{Context as _, ensure};
use nix::sys::signal::Signal;
use prost::Message as _;
use skiff_proto::etcd::etcdserverpb as pb;
use std::path::Path;
use std::time::{Duration, Instant};

const STATUS: &str = "/etcdserverpb.Maintenance/Status";
/// Timeout for an outage, and for a member to rejoin.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// A put is retried after this time, because one forwarded to the dead leader may hang.
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// A three-member cluster under test, with restartable members.
pub struct ThreeMemberCluster {
    servers: Vec<Server>,
}

impl ThreeMemberCluster {
    pub fn start(kind: &ServerKind, dir: &Path) -> anyhow::Result<ThreeMemberCluster> {
        let cluster: Vec<Member> = members(kind, 3, dir)?;
        let mut servers = Vec::new();
        for member in &cluster {
            member.clear();
            servers.push(member.launch()?);
        }

        for server in &mut servers {
            server.wait_until_it_listens()?;
        }

        let started = ThreeMemberCluster { servers };
        started.settle()?;
        Ok(started)
    }

    /// Waits until all members agree on the leader and the log. Returns the leader's index.
    fn settle(&self) -> anyhow::Result<usize> {
        let started_at = Instant::now();
        loop {
            let status = |server: &Server| -> anyhow::Result<pb::StatusResponse> {
                let response = ConnectionPool::new(&server.endpoint, 1)?.call_blocking(STATUS, &[])?;
                Ok(pb::StatusResponse::decode(&response[..])?)
            };
            let statuses: Vec<_> = self.servers.iter().filter_map(|server| status(server).ok()).collect();

            let leader = statuses.first().map_or(0, |status| status.leader);
            let is_unanimous =
                statuses.iter().all(|status| status.leader == leader && status.raft_index == statuses[0].raft_index);
            let leader_index = statuses
                .iter()
                .position(|status| status.header.as_ref().is_some_and(|header| header.member_id == leader));
            if let Some(leader_index) = leader_index
                && is_unanimous
                && leader != 0
                && statuses.len() == 3
            {
                return Ok(leader_index);
            }
            ensure!(started_at.elapsed() < WAIT_MAX, "the members do not agree after {} s", WAIT_MAX.as_secs());
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Returns the implementation's name.
    pub fn name(&self) -> &str {
        self.servers.first().map_or("", |server| &server.name)
    }

    /// Puts through the leader.
    pub fn puts(
        &self,
        clients: usize,
        connections: usize,
        value_bytes: usize,
        duration: Duration,
    ) -> anyhow::Result<LoadResult> {
        let leader = self.settle()?;
        let mut target = BenchTarget::new(&self.servers[leader].endpoint, connections, value_bytes)?;
        Workload::Put(clients).run(&mut target, duration, Some(&self.servers[leader]))
    }

    /// Returns the sorted outage durations in milliseconds.
    pub fn outages(&mut self, signal: Signal, rounds: usize) -> anyhow::Result<Vec<f64>> {
        let mut outages = Vec::new();
        for _ in 0..rounds {
            let leader = self.settle()?;
            outages.push(self.outage(leader, signal)?.as_secs_f64() * 1e3);
            match signal {
                Signal::SIGKILL => self.servers[leader].restart()?,
                _ => self.servers[leader].signal(Signal::SIGCONT)?,
            }

            // Give the old leader time to settle as a follower before the next round.
            self.settle()?;
            std::thread::sleep(Duration::from_millis(1500));
        }
        outages.sort_by(f64::total_cmp);
        Ok(outages)
    }

    fn outage(&self, leader: usize, signal: Signal) -> anyhow::Result<Duration> {
        let survivors = self.servers.iter().enumerate().filter(|(i, _)| *i != leader);
        let mut pools = survivors
            .map(|(_, server)| ConnectionPool::new(&server.endpoint, 1))
            .collect::<anyhow::Result<Vec<_>>>()?;

        let started_at = Instant::now();
        let mut signalled_at: Option<Instant> = None;
        // The send time of each put by tag, and each connection's outstanding put.
        let mut send_times: Vec<Instant> = Vec::new();
        let mut outstanding = vec![None::<usize>; pools.len()];

        loop {
            for (pool, outstanding) in pools.iter_mut().zip(&mut outstanding) {
                if outstanding.is_none_or(|tag| send_times[tag].elapsed() > RETRY_AFTER) {
                    let (path, message) = probe(send_times.len() as u64 % 1000);
                    pool.connections[0].call(path, send_times.len(), &message);
                    *outstanding = Some(send_times.len());
                    send_times.push(Instant::now());
                }

                let mut completed = Vec::new();
                pool.poll_once(Duration::from_millis(1), &mut completed, &mut |_, _| {})?;
                for (_, call) in completed {
                    if *outstanding == Some(call.tag) {
                        *outstanding = None;
                    }
                    if let (Some(signalled_at), Some(_)) = (signalled_at, call.response)
                        && send_times[call.tag] > signalled_at
                    {
                        return Ok(signalled_at.elapsed());
                    }
                }
            }

            // Some ordinary writes first.
            if signalled_at.is_none() && started_at.elapsed() > Duration::from_millis(300) {
                self.servers[leader].signal(signal)?;
                signalled_at = Some(Instant::now());
            }
            let waited = signalled_at.map_or(Duration::ZERO, |instant| instant.elapsed());
            ensure!(waited < WAIT_MAX, "no write succeeded within {} s after {signal}", WAIT_MAX.as_secs());
        }
    }
}

/// Formats outage percentiles.
pub fn line(server: &str, fault: &str, outages: &[f64]) -> anyhow::Result<String> {
    let last = outages.len().checked_sub(1).context("no outages")?;
    let percentile = |fraction: f64| outages[(last as f64 * fraction).round() as usize];
    let p50 = percentile(0.5);
    let p99 = percentile(0.99);
    let longest = percentile(1.0);
    let rounds = outages.len();
    Ok(format!(
        "{server:8} leader {fault}, {rounds} times: next write after p50 {p50:.0} ms, p99 {p99:.0} ms, longest {longest:.0} ms"
    ))
}
