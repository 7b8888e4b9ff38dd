//! A rolling upgrade of all servers and nodes.
//!
//! The command stores nothing. Each machine reports the checksum of the binary that it runs, so a second run continues
//! where the first one stopped. `skiff_daemon::upgrade` describes how a machine protects itself from a bad binary.

mod in_memory;
mod lock;
mod machine;
mod stored_objects;

pub use machine::Trial;

use crate::binary::Binary;
use anyhow::{Context as _, anyhow, bail, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use lock::UpgradeLock;
use machine::Machine;
use skiff_client::kinds::{Node, ResourceExt as _};
use skiff_client::{Api, Error, Selector};
use skiff_console::progress::ProgressArgs;
use skiff_console::signals::interrupted;
use skiff_routes::upgrade::{Action, MachineStatus, SERVERS, ServerList};
use skiff_routes::{MachineKind, backup};
use std::time::Duration;

/// How long a machine may be unhealthy before the upgrade starts, as after an interrupted one.
const PREFLIGHT_TIMEOUT: Duration = Duration::from_secs(10);
const CONCURRENT_REQUESTS: usize = 16;

pub struct Request {
    pub binaries: Vec<Binary>,
    pub dry_run: bool,
    /// Nodes to leave out.
    pub skip: Vec<String>,
    pub trial: Trial,
    pub progress: ProgressArgs,
}

/// A machine, its status before this run, and its new binary.
struct Target<'a> {
    machine: Machine,
    status: MachineStatus,
    binary: &'a Binary,
}

impl Target<'_> {
    fn is_pending(&self) -> bool {
        self.status.sha256 != self.binary.sha256 || self.status.is_on_trial
    }
}

/// Sorts machines into the order of the upgrade: an interrupted trial, then servers with the leader last, then nodes.
fn upgrade_order(machine: &Machine, status: &MachineStatus) -> (bool, bool, bool, String) {
    (!status.is_on_trial, !machine.is_server(), status.is_leader, machine.name.clone())
}

/// Returns the text for stdout.
pub async fn run(api: &Api, request: &Request) -> anyhow::Result<String> {
    let binaries = &request.binaries;
    let (entry_server, servers) = list_servers(api).await?;
    if request.dry_run {
        let targets = list_targets(api, &servers, request).await?;
        stored_objects::report(api, binaries, request.progress).await;
        return Ok(plan(&targets));
    }

    let lock = UpgradeLock::acquire(api, request.progress).await?;
    let rollout = async {
        crate::reboot::ensure_none(api).await?;
        let targets = list_targets(api, &servers, request).await?;
        if targets.iter().any(Target::is_pending) {
            stored_objects::report(api, binaries, request.progress).await;
        }

        Rollout { targets, trial: request.trial, lock: &lock, progress: request.progress }.run(api, &entry_server).await
    };

    let result = tokio::select! {
        result = rollout => result,
        never = lock.renew_forever() => match never {},
        () = interrupted()? => Err(anyhow!("interrupted; run the command again to resume")),
    };
    lock.release().await;
    result
}

/// Returns the name of the server behind `api`, and all servers.
async fn list_servers(api: &Api) -> anyhow::Result<(String, Vec<Machine>)> {
    let ServerList { server, servers } = api.request(&SERVERS, &()).await.map_err(|error| match error {
        Error::Forbidden(_) => anyhow!(error).context("only a cluster administrator can upgrade the cluster"),
        Error::NotFound(_) => anyhow!("the server at {}: {}", api.host(), machine::UNSUPPORTED),
        _ => error.into(),
    })?;
    Ok((
        server,
        servers.into_iter().map(|name| Machine { api: api.clone(), name, kind: MachineKind::Server }).collect(),
    ))
}

async fn wait_healthy(machines: Vec<Machine>, limit: Duration) -> anyhow::Result<Vec<(Machine, MachineStatus)>> {
    let check = async |machine: Machine| machine.wait_healthy(limit).await.map(|status| (machine, status));
    stream::iter(machines).map(check).buffered(CONCURRENT_REQUESTS).try_collect().await
}

/// Lists the machines in order. Fails unless each is healthy, can be upgraded and has a binary.
async fn list_targets<'a>(api: &Api, servers: &[Machine], request: &'a Request) -> anyhow::Result<Vec<Target<'a>>> {
    let binaries = &request.binaries;
    let _step = request.progress.step("checking the servers and nodes");
    let mut statuses = wait_healthy(servers.to_vec(), PREFLIGHT_TIMEOUT).await?;

    let nodes = api.all::<Node>().list(&Selector::ALL).await?;
    let mut names: Vec<&str> = nodes.iter().map(Node::name).collect();
    names.retain(|name| !statuses.iter().any(|(server, status)| server.name == *name && status.has_agent));
    if let Some(name) = request.skip.iter().find(|name| !names.contains(&name.as_str())) {
        bail!("--skip {name}: there is no such node, or it is a server; `skiff member rm` removes a lost server");
    }
    names.retain(|name| !request.skip.iter().any(|skipped| skipped == name));

    let nodes = names.into_iter().map(|name| Machine { api: api.clone(), name: name.into(), kind: MachineKind::Node });
    let nodes = wait_healthy(nodes.collect(), PREFLIGHT_TIMEOUT).await;
    statuses.extend(nodes.map_err(|error| anyhow!("{error:#}; --skip NODE leaves a node out"))?);
    statuses.sort_by_key(|(machine, status)| upgrade_order(machine, status));

    let target = |(machine, status): (Machine, MachineStatus)| {
        if let Some(blocker) = &status.blocker {
            bail!("{machine} cannot be upgraded: {blocker}");
        }

        let binary = binaries.iter().find(|binary| binary.architecture == status.architecture).with_context(|| {
            let architectures: Vec<_> = binaries.iter().map(|binary| binary.architecture).collect();
            format!(
                "{machine} needs a binary for {}, not {}; add it with --binary {}",
                status.architecture,
                architectures.join(" or "),
                crate::binary::release_file(&status.architecture).unwrap_or("FILE")
            )
        })?;

        let is_foreign = status.is_on_trial && status.is_watched && status.sha256 != binary.sha256;
        ensure!(!is_foreign, "{machine} runs another binary on trial; resume that upgrade, or wait for its timeout");
        Ok(Target { machine, status, binary })
    };
    statuses.into_iter().map(target).collect()
}

fn plan(targets: &[Target]) -> String {
    let line = |target: &Target| {
        let Target { machine, status, binary } = target;
        let action = if target.is_pending() { "would be upgraded to" } else { "already runs" };
        format!("{machine} ({}, {}) {action} {}\n", status.architecture, status.version, binary.path.display())
    };
    targets.iter().map(line).collect()
}

struct Rollout<'a> {
    targets: Vec<Target<'a>>,
    trial: Trial,
    lock: &'a UpgradeLock,
    progress: ProgressArgs,
}

impl Rollout<'_> {
    /// Upgrades the cluster and returns a summary. `entry_server` is the server behind `api`.
    async fn run(&self, api: &Api, entry_server: &str) -> anyhow::Result<String> {
        let pending_count = self.targets.iter().filter(|target| target.is_pending()).count();
        if pending_count == 0 {
            self.clean().await;
            return Ok("every machine already runs this binary\n".into());
        }

        if let Err(error) = self.prepare(api, entry_server).await {
            // An interrupted upgrade still needs its files for a rollback.
            if self.targets.iter().all(|target| target.status.previous.is_none()) {
                self.clean().await;
            }
            bail!("{error:#}; no binary was replaced");
        }

        let version = match self.replace().await {
            Ok(version) => version,
            Err(error) => match self.roll_back().await {
                Ok(()) => bail!("{error:#}\nThe upgrade was rolled back."),
                Err(rollback_error) => bail!("{error:#}\nThe rollback is incomplete: {rollback_error:#}"),
            },
        };
        self.clean().await;
        Ok(format!(
            "upgraded {pending_count} of {} to {version}\n",
            skiff_types::plural::count(self.targets.len(), "machine")
        ))
    }

    /// Stages the binaries and takes a backup.
    async fn prepare(&self, api: &Api, entry_server: &str) -> anyhow::Result<()> {
        let is_missing =
            |target: &&Target| target.is_pending() && !target.status.staged.contains(&target.binary.sha256);
        let mut missing: Vec<_> = self.targets.iter().filter(is_missing).collect();
        // The other machines get their copy from this server.
        missing.sort_by_key(|target| target.machine.name != entry_server);
        for Target { machine, binary, .. } in missing {
            let step = self.progress.step(format!("{machine}: sending and verifying {}", binary.path.display()));
            machine
                .stage(binary, &step)
                .await
                .with_context(|| format!("sending {} to {machine}", binary.path.display()))?;
        }

        let step = self.progress.step("taking a backup");
        let backup = api.request(&backup::NOW, &()).await.context("taking a backup")?;
        if let Some(warning) = backup.warning {
            eprintln!("warning: {warning}");
        }
        step.set_message(format!("backup: {} on {}", backup.path, backup.server));
        Ok(())
    }

    /// Waits until the machines that `filter` selects are healthy.
    async fn wait_for(&self, filter: impl Fn(&Machine) -> bool) -> anyhow::Result<Vec<(Machine, MachineStatus)>> {
        let machines = self.targets.iter().map(|target| target.machine.clone()).filter(|machine| filter(machine));
        wait_healthy(machines.collect(), self.trial.timeout).await
    }

    /// Switches the pending machines and returns their new version.
    async fn replace(&self) -> anyhow::Result<String> {
        let mut pending: Vec<_> = self.targets.iter().filter(|target| target.is_pending()).collect();
        while !pending.is_empty() {
            let step = self.progress.step(format!("checking the servers; machines left: {}", pending.len()));
            // A restart must not cost the quorum, and the leader may have changed.
            let servers = self.wait_for(|machine| machine.is_server()).await?;
            pending.sort_by_key(|target| {
                let current =
                    servers.iter().find(|(server, _)| target.machine.is_server() && server.name == target.machine.name);
                upgrade_order(&target.machine, current.map_or(&target.status, |(_, status)| status))
            });

            let Target { machine, binary, .. } = pending.remove(0);
            self.lock.check().await?;
            machine.switch(&binary.sha256, self.trial, &step).await.with_context(|| format!("upgrading {machine}"))?;
            step.set_message(format!("{machine}: upgraded"));
        }

        let _step = self.progress.step("checking all machines");
        let mut machines = self.wait_for(|_| true).await?;
        let last = machines.pop();
        Ok(last.map(|(_, status)| status.version).unwrap_or_default())
    }

    /// Returns every upgraded machine to its previous binary, also those of an interrupted run.
    async fn roll_back(&self) -> anyhow::Result<()> {
        let mut failures = Vec::new();
        for Target { machine, binary, .. } in self.targets.iter().rev() {
            self.lock.check().await?;
            let step = self.progress.step(format!("{machine}: checking whether to roll back"));
            let restore = async {
                let status = machine.call(Action::Status).await?;
                let Some(previous) = status.previous.filter(|_| status.sha256 == binary.sha256) else { return Ok(()) };
                if machine.is_server() {
                    self.wait_for(|other| other.is_server() && other.name != machine.name).await?;
                }
                machine.switch(&previous, self.trial, &step).await?;
                step.set_message(format!("{machine}: rolled back"));
                anyhow::Ok(())
            };
            if let Err(error) = restore.await {
                failures.push(format!("{machine}: {error:#}"));
            }
        }

        ensure!(failures.is_empty(), "{}", failures.join("; "));
        self.clean().await;
        Ok(())
    }

    /// Removes the staged and the previous binaries.
    async fn clean(&self) {
        if self.lock.check().await.is_err() {
            return;
        }
        let clean = async |Target { machine, .. }: &Target| {
            if let Err(error) = machine.call(Action::Clean).await {
                eprintln!("warning: {machine} still has the files of the upgrade: {error:#}");
            }
        };
        stream::iter(&self.targets).for_each_concurrent(CONCURRENT_REQUESTS, clean).await;
    }
}
