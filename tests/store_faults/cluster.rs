//! A cluster of real `skiff store serve` processes, each with a separate network namespace and disk.

use crate::disks::Disk;
use crate::network;
use anyhow::{Context as _, bail, ensure};
use nix::sys::signal::Signal;
use skiff_local::{Host, LocalConfig, NodeSpec};
use skiff_test_support::Wait;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

const SKIFF: &str = env!("CARGO_BIN_EXE_skiff");
pub const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;
/// Maximum number of members. Each slot's disk is created at the start.
pub const SLOTS: usize = 5;
/// A namespace without a member, for clients.
pub const OUTSIDE: &str = "a1";

/// The cluster's processes and resources, released on drop. The next test cleans up after a killed one.
pub struct Cluster {
    pub host: Host,
    disks: BTreeMap<String, Disk>,
    /// Generation counter per slot, so that a new member never reuses a data directory.
    generations: BTreeMap<String, u32>,
    /// Slots whose process should be running.
    pub running: BTreeSet<String>,
    dir: PathBuf,
    /// Members that are allowed to have exited because of an injected fault, such as a full disk.
    pub may_have_stopped: BTreeSet<String>,
    /// Members that were sent SIGTERM.
    terminated: BTreeSet<String>,
}

pub fn slot(number: usize) -> String {
    format!("s{}", number + 1)
}

impl Cluster {
    /// Starts a new cluster of `count` members.
    pub fn start(count: usize) -> anyhow::Result<Cluster> {
        Cluster::start_with(count, SLOTS)
    }

    /// Like [`start`](Self::start), with the data in plain directories, which cannot be filled or frozen.
    pub fn start_without_disks(count: usize) -> anyhow::Result<Cluster> {
        Cluster::start_with(count, 0)
    }

    fn start_with(count: usize, disk_count: usize) -> anyhow::Result<Cluster> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let instance = format!("f{}{:x}", NEXT.fetch_add(1, Ordering::Relaxed) % 100, std::process::id());
        let dir = std::env::temp_dir().join(format!("skiff-store-faults-{instance}"));
        let mut disks = BTreeMap::new();
        for name in (0..disk_count).map(slot) {
            disks.insert(name.clone(), Disk::new(dir.join(name))?);
        }

        let host = Host::create(LocalConfig {
            dir: dir.clone(),
            instance,
            uplink: false,
            port: 0,
            subnet: None,
            tied: true,
            temporary: true,
            supervisor_args: vec!["local-supervisor".into()],
            registry: PathBuf::from(skiff_local::registry::FOLDER),
        })?;
        host.prepare(OUTSIDE)?;

        let none = BTreeSet::new();
        let generations = BTreeMap::new();
        let running = none.clone();
        let terminated = none.clone();
        let mut cluster = Cluster { host, disks, generations, running, dir, may_have_stopped: none, terminated };
        for name in (0..SLOTS).map(slot) {
            cluster.host.prepare(&name)?;
        }

        let names: Vec<_> = (0..count).map(slot).collect();
        let list: Vec<_> =
            names.iter().map(|n| Ok(format!("{n}={}", cluster.peer(n)?))).collect::<anyhow::Result<_>>()?;
        for name in names {
            cluster.spawn(&name, &["--initial-cluster", &list.join(",")])?;
        }
        Ok(cluster)
    }

    pub fn address(&self, name: &str) -> anyhow::Result<Ipv4Addr> {
        self.host.address(name)
    }

    pub fn peer(&self, name: &str) -> anyhow::Result<String> {
        Ok(format!("{}:{PEER_PORT}", self.address(name)?))
    }

    pub fn disk(&self, name: &str) -> anyhow::Result<&Disk> {
        self.disks.get(name).with_context(|| format!("no disk for {name}"))
    }

    fn spawn(&mut self, name: &str, how: &[&str]) -> anyhow::Result<()> {
        let generation = self.generations.entry(name.to_owned()).or_default();
        let data = self.dir.join(name).join(format!("data-{generation}"));
        let client = format!("{}:{CLIENT_PORT}", self.address(name)?);
        let peer = self.peer(name)?;
        let mut argv: Vec<String> = [SKIFF, "store", "serve", "--insecure", "--name", name].map(str::to_owned).into();
        // Retain all history so that every response can be checked at the end. The tests compact it themselves.
        let history = ["--history-revisions", "1000000000", "--history-bytes", "1000000000000"];
        let listen = ["--listen-client", &client, "--listen-peer", &peer, "--data-dir"];
        argv.extend(history.iter().chain(&listen).map(|w| (*w).to_owned()));
        argv.push(data.display().to_string());
        argv.extend(how.iter().map(|w| (*w).to_owned()));
        let log = self.log(name);
        self.host.spawn(NodeSpec { name: name.to_owned(), argv, env: BTreeMap::new(), log })?;
        self.running.insert(name.to_owned());
        Ok(())
    }

    /// Starts a new member that joins the cluster.
    pub fn join(&mut self, name: &str) -> anyhow::Result<()> {
        let seeds: Vec<_> = self.running.iter().map(|n| self.peer(n)).collect::<anyhow::Result<_>>()?;
        self.spawn(name, &["--join", &seeds.join(",")])
    }

    /// Permanently stops a member and deletes its data.
    pub fn retire(&mut self, name: &str) -> anyhow::Result<()> {
        self.kill(name)?;
        self.running.remove(name);
        let generation = self.generations.entry(name.to_owned()).or_default();
        let data = self.dir.join(name).join(format!("data-{generation}"));
        *generation += 1;
        std::fs::remove_dir_all(&data).with_context(|| format!("removing {}", data.display()))
    }

    pub fn log(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.log"))
    }

    pub fn is_alive(&self, name: &str) -> anyhow::Result<bool> {
        Ok(self.host.status()?.nodes.iter().any(|n| n.name == name && n.pid.is_some()))
    }

    /// Signals a member's process, ignoring one that has exited. That can race, because a removed member exits by
    /// itself.
    pub fn signal(&self, name: &str, signal: Signal) -> anyhow::Result<()> {
        if !self.is_alive(name)? {
            return Ok(());
        }
        match self.host.kill(name, signal) {
            Err(_) if !self.is_alive(name)? => Ok(()),
            other => other,
        }
    }

    /// Sends SIGKILL and waits for the exit.
    pub fn kill(&self, name: &str) -> anyhow::Result<()> {
        self.signal(name, Signal::SIGKILL)
    }

    /// Sends SIGTERM for a graceful shutdown.
    pub fn terminate(&mut self, name: &str) -> anyhow::Result<()> {
        if self.is_alive(name)? {
            self.terminated.insert(name.to_owned());
            self.signal(name, Signal::SIGTERM)?;
        }
        Ok(())
    }

    /// Restarts a member's process, unless it is running or was removed.
    pub fn restart(&self, name: &str) -> anyhow::Result<()> {
        if !self.running.contains(name) || self.is_alive(name)? {
            return Ok(());
        }
        self.host.restart(name).map(drop)
    }

    /// Repairs all links, disks and processes.
    pub fn heal(&self) -> anyhow::Result<()> {
        for name in &self.running {
            self.host.heal(name)?;
            network::drop_packets_from(&self.host, name, &[])?;
            // This fails harmlessly if the link was not slowed.
            let _ = network::slow(&self.host, name, None);
            self.disk(name)?.free()?;
            self.signal(name, Signal::SIGCONT)?;
            self.restart(name)?;
        }
        Ok(())
    }

    /// Checks that no member spins.
    pub fn wait_until_quiet(&self) -> anyhow::Result<()> {
        skiff_test_support::wait_until_quiet(&self.dir)
    }

    /// Checks that every process that exited by itself logged a reason, and that none hit a broken invariant.
    pub fn check_exits(&self) -> anyhow::Result<()> {
        for name in &self.running {
            let log = std::fs::read_to_string(self.log(name)).unwrap_or_default();
            if let Some(bad) = log.lines().find(|l| l.contains("panicked at") || l.contains("broken invariant")) {
                bail!("{name}: {bad}");
            }
        }

        for node in self.host.status()?.nodes {
            let Some(ended) = node.ended.filter(|e| node.pid.is_none() && e != "killed by SIGKILL") else { continue };
            let was_terminated =
                ["exit code 0", "killed by SIGTERM"].contains(&&*ended) && self.terminated.contains(&node.name);
            if was_terminated || !self.running.contains(&node.name) {
                continue;
            }

            let log = std::fs::read_to_string(&node.log).unwrap_or_default();
            let reason = log
                .lines()
                .rev()
                .find(|l| l.contains("skiff:"))
                .unwrap_or_else(|| log.lines().last().unwrap_or_default());
            ensure!(
                self.may_have_stopped.contains(&node.name),
                "{} exited unexpectedly ({ended}): {reason}",
                node.name
            );
            ensure!(
                reason.contains("No space left on device")
                    && reason.contains(&format!("{}/", self.dir.join(&node.name).display())),
                "{} stopped on a full disk and should report that, with the file name: {reason}",
                node.name
            );
        }
        Ok(())
    }

    /// Copies the logs to a directory that outlives the test.
    pub fn keep_logs(&self) -> PathBuf {
        let to = self.dir.with_extension("logs");
        let _ = std::fs::create_dir_all(&to);
        for name in (0..SLOTS).map(slot) {
            let _ = std::fs::copy(self.log(&name), to.join(format!("{name}.log")));
        }
        to
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.disks.clear();
    }
}

/// Returns the time until a condition holds. An error ends the wait, because it can be a violation.
pub fn wait_until(
    what: &str,
    max: Duration,
    mut done: impl FnMut() -> anyhow::Result<bool>,
) -> anyhow::Result<Duration> {
    let start = Instant::now();
    let wait = Wait::up_to(max).every(Duration::from_millis(10));
    let outcome = wait.until_blocking(what, || Ok(Some(done()).filter(|outcome| !matches!(outcome, Ok(false)))))?;

    outcome.with_context(|| format!("waiting until {what}"))?;
    Ok(start.elapsed())
}
