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
    pub fn start(make: &ServerKind, dir: &Path) -> anyhow::Result<ThreeMemberCluster> {
        let cluster: Vec<Member> = members(make, 3, dir)?;
        let mut servers = Vec::new();
        for member in &cluster {
            member.clear();
            servers.push(member.launch()?);
        }

        for server in &mut servers {
            server.wait_until_it_listens()?;
        }

        let trio = ThreeMemberCluster { servers };
        trio.settle()?;
        Ok(trio)
    }

    /// Waits until all members agree on the leader and the log. Returns the leader's index.
    fn settle(&self) -> anyhow::Result<usize> {
        let begin = Instant::now();
        loop {
            let status = |server: &Server| -> anyhow::Result<pb::StatusResponse> {
                let response = ConnectionPool::new(&server.endpoint, 1)?.call_blocking(STATUS, &[])?;
                Ok(pb::StatusResponse::decode(&response[..])?)
            };
            let statuses: Vec<_> = self.servers.iter().filter_map(|server| status(server).ok()).collect();

            let leader = statuses.first().map_or(0, |status| status.leader);
            let do_agree =
                statuses.iter().all(|status| status.leader == leader && status.raft_index == statuses[0].raft_index);
            let at = statuses
                .iter()
                .position(|status| status.header.as_ref().is_some_and(|header| header.member_id == leader));
            if let Some(at) = at
                && do_agree
                && leader != 0
                && statuses.len() == 3
            {
                return Ok(at);
            }
            ensure!(begin.elapsed() < WAIT_MAX, "the members do not agree after {} s", WAIT_MAX.as_secs());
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
        time: Duration,
    ) -> anyhow::Result<LoadResult> {
        let leader = self.settle()?;
        let mut target = BenchTarget::new(&self.servers[leader].endpoint, connections, value_bytes)?;
        Workload::Put(clients).run(&mut target, time, Some(&self.servers[leader]))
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
        let stay = self.servers.iter().enumerate().filter(|(i, _)| *i != leader);
        let mut pools =
            stay.map(|(_, server)| ConnectionPool::new(&server.endpoint, 1)).collect::<anyhow::Result<Vec<_>>>()?;

        let begun = Instant::now();
        let mut signalled_at: Option<Instant> = None;
        // The send time of each put by tag, and each connection's outstanding put.
        let mut sent: Vec<Instant> = Vec::new();
        let mut last = vec![None::<usize>; pools.len()];

        loop {
            for (pool, last) in pools.iter_mut().zip(&mut last) {
                if last.is_none_or(|tag| sent[tag].elapsed() > RETRY_AFTER) {
                    let (path, message) = probe(sent.len() as u64 % 1000);
                    pool.connections[0].call(path, sent.len(), &message);
                    *last = Some(sent.len());
                    sent.push(Instant::now());
                }

                let mut done = Vec::new();
                pool.poll_once(Duration::from_millis(1), &mut done, &mut |_, _| {})?;
                for (_, call) in done {
                    if *last == Some(call.tag) {
                        *last = None;
                    }
                    if let (Some(signalled_at), Some(_)) = (signalled_at, call.response)
                        && sent[call.tag] > signalled_at
                    {
                        return Ok(signalled_at.elapsed());
                    }
                }
            }

            // Some ordinary writes first.
            if signalled_at.is_none() && begun.elapsed() > Duration::from_millis(300) {
                self.servers[leader].signal(signal)?;
                signalled_at = Some(Instant::now());
            }
            let waited = signalled_at.map_or(Duration::ZERO, |at| at.elapsed());
            ensure!(waited < WAIT_MAX, "no write succeeded within {} s after {signal}", WAIT_MAX.as_secs());
        }
    }
}

/// Formats outage percentiles.
pub fn line(server: &str, fault: &str, outages: &[f64]) -> anyhow::Result<String> {
    let last = outages.len().checked_sub(1).context("no outages")?;
    let at = |share: f64| outages[(last as f64 * share).round() as usize];
    let p50 = at(0.5);
    let p99 = at(0.99);
    let longest = at(1.0);
    let rounds = outages.len();
    Ok(format!(
        "{server:8} leader {fault}, {rounds} times: next write after p50 {p50:.0} ms, p99 {p99:.0} ms, longest {longest:.0} ms"
    ))
}
