//! A rolling upgrade of all servers and nodes.
//!
//! The command checks the machines, stages the binaries and takes a backup. Each machine reports the checksum of the
//! binary that it runs, so a second run continues where the first one stopped. `skiff_daemon::upgrade` describes how a
//! machine protects itself from a bad binary.

mod in_memory;
mod lock;
mod machine;
mod own_release;
mod rollout;
mod stored_objects;

pub use machine::Trial;

use crate::binary::{self, Binary};
use crate::maintenance::{Session, recent};
use anyhow::{Context as _, anyhow, bail, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use lock::UpgradeLock;
use machine::{CONCURRENT_REQUESTS, Machine};
use skiff_base::version::Release;
use skiff_client::kinds::{Node, ResourceExt as _};
use skiff_client::{Api, Error, Selector};
use skiff_console::progress::ProgressArgs;
use skiff_maintenance::procedures::upgrade_order;
use skiff_routes::operations::{self, Line, Progress, State, UpgradeRequest};
use skiff_routes::upgrade::{Action, MachineStatus, SERVERS, ServerList};
use skiff_routes::{MachineKind, backup};
use std::time::Duration;

/// How long a machine may be unhealthy before the upgrade starts, as after an interrupted one.
const PREFLIGHT_TIMEOUT: Duration = Duration::from_secs(10);
const FIRST_WITH_UPGRADE: Release = Release(0, 2, 0);
const NEEDS_ADMINISTRATOR: &str = "only a cluster administrator can upgrade the cluster";
const UP_TO_DATE: &str = "every machine already runs this binary\n";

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

    fn to_stored(&self) -> operations::Target {
        operations::Target {
            kind: self.machine.kind,
            name: self.machine.name.clone(),
            sha256: self.binary.sha256.clone(),
            is_pending: self.is_pending(),
            is_on_trial: self.status.is_on_trial,
        }
    }
}

/// The binaries of this command's release, for the machines that `skip` does not name.
pub async fn own_binaries(
    api: &Api,
    skip: &[String],
    checksums: &[String],
    progress: ProgressArgs,
) -> anyhow::Result<Vec<Binary>> {
    let (_, servers) = list_servers(api).await?;
    own_release::binaries(api, &servers, skip, checksums, progress).await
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
    let session = Session::new(api, request.progress);
    let upgrade = async {
        crate::reboot::ensure_none(api).await?;
        let earlier = last_upgrade(api, binaries).await?;
        if let Some((progress, upgrade)) = earlier.as_ref().filter(|(progress, _)| progress.state.is_open()) {
            return join(&session, progress, upgrade).await;
        }

        let targets = list_targets(api, &servers, request).await?;
        if targets.iter().any(Target::is_pending) {
            stored_objects::report(api, binaries, request.progress).await;
        }

        // COMPAT(0.4): a rollback returns to the binaries that an interrupted run replaced, which may be that old.
        let is_resumed = targets.iter().any(|target| target.machine.is_server() && target.status.previous.is_some());
        let was_delegated = earlier.is_some_and(|(progress, _)| progress.state != State::Done);
        let may_delegate = !is_resumed || was_delegated;

        let upgrade = Upgrade { targets, trial: request.trial, lock: &lock, progress: request.progress };
        upgrade.run(&session, &entry_server, may_delegate).await
    };

    let result = tokio::select! {
        result = session.unless_interrupted(upgrade) => result,
        never = lock.renew_forever() => match never {},
    };
    lock.release().await;
    result?.unwrap_or_else(|_| Err(anyhow!("interrupted; run the command again to resume")))
}

/// The leader's latest upgrade, if it has these binaries. Fails while one with others runs.
async fn last_upgrade(api: &Api, binaries: &[Binary]) -> anyhow::Result<Option<(Progress, UpgradeRequest)>> {
    for progress in recent(api).await.context("checking for an upgrade in progress")?.into_iter().rev() {
        let operations::Request::Upgrade(upgrade) = progress.request.clone() else { continue };

        let is_same = upgrade.targets.iter().all(|target| binaries.iter().any(|binary| binary.sha256 == target.sha256));
        ensure!(
            is_same || !progress.state.is_open(),
            "another upgrade is running (see `skiff status`); try again when it has ended"
        );
        return Ok(is_same.then_some((progress, upgrade)));
    }
    Ok(None)
}

async fn join(session: &Session<'_>, progress: &Progress, upgrade: &UpgradeRequest) -> anyhow::Result<String> {
    session.follow(progress.id, Some(0), Duration::from_secs(upgrade.timeout_seconds)).await?;

    let switched_before = progress.lines.iter().filter(|line| matches!(line, Line::Step(_))).count();
    summary(session.api, upgrade, switched_before).await
}

/// It counts the machines that this command has seen switch.
async fn summary(api: &Api, upgrade: &UpgradeRequest, switched_before: usize) -> anyhow::Result<String> {
    let count = upgrade.targets.iter().filter(|target| target.is_pending).count().saturating_sub(switched_before);
    let (Some(last), 1..) = (upgrade.targets.last(), count) else { return Ok(UP_TO_DATE.into()) };

    let version = Machine::of(api, last).wait_healthy(PREFLIGHT_TIMEOUT).await?.version;
    Ok(format!("upgraded {count} of {} to {version}\n", skiff_types::plural::count(upgrade.targets.len(), "machine")))
}

/// Returns the name of the server behind `api`, and all servers.
async fn list_servers(api: &Api) -> anyhow::Result<(String, Vec<Machine>)> {
    let ServerList { server, servers } = match api.request(&SERVERS, &()).await {
        Err(Error::Unsupported(_)) if api.capabilities().await?.release() < Some(FIRST_WITH_UPGRADE) => {
            bail!("the server at {}: {}", api.host(), machine::UNSUPPORTED)
        }
        // Every release since then has the route, so the old server has denied it.
        Err(Error::Unsupported(_)) => bail!(NEEDS_ADMINISTRATOR),
        Err(error @ Error::Forbidden(_)) => return Err(anyhow!(error).context(NEEDS_ADMINISTRATOR)),
        listed => listed?,
    };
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
    statuses.sort_by_key(|(machine, status)| upgrade_order(machine.kind, &machine.name, status));

    let target = |(machine, status): (Machine, MachineStatus)| {
        if let Some(blocker) = &status.blocker {
            bail!("{machine} cannot be upgraded: {blocker}");
        }

        let binary = binaries.iter().find(|binary| binary.architecture == status.architecture).with_context(|| {
            let architectures: Vec<_> = binaries.iter().map(|binary| binary.architecture).collect();
            let others = match architectures.as_slice() {
                [] => String::new(),
                others => format!(", not {}", others.join(" or ")),
            };
            format!(
                "{machine} needs a binary for {}{others}; {}",
                status.architecture,
                binary::advice(&status.architecture)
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

/// The context of a failed transfer. A machine rejects a binary that it cannot run, usually for its C library.
fn describe_transfer(machine: &Machine, binary: &Binary) -> String {
    let transfer = format!("sending {} to {machine}", binary.path.display());
    if !binary.is_dynamic() {
        return transfer;
    }
    format!("{transfer} (it is not static; if it does not run there, {})", binary::advice(binary.architecture))
}

struct Upgrade<'a> {
    targets: Vec<Target<'a>>,
    trial: Trial,
    lock: &'a UpgradeLock,
    progress: ProgressArgs,
}

impl Upgrade<'_> {
    /// Upgrades the cluster and returns a summary. `entry_server` is the server that the client reaches.
    async fn run(&self, session: &Session<'_>, entry_server: &str, may_delegate: bool) -> anyhow::Result<String> {
        let api = session.api;
        if !self.targets.iter().any(Target::is_pending) {
            self.clean().await;
            return Ok(UP_TO_DATE.into());
        }

        if let Err(error) = self.prepare(api, entry_server).await {
            // An interrupted upgrade still needs its files for a rollback.
            if self.targets.iter().all(|target| target.status.previous.is_none()) {
                self.clean().await;
            }
            bail!("{error:#}; no binary was replaced");
        }

        let upgrade = UpgradeRequest {
            targets: self.targets.iter().map(Target::to_stored).collect(),
            timeout_seconds: self.trial.timeout.as_secs(),
            min_ready_seconds: self.trial.min_ready.as_secs(),
        };
        let may_delegate = may_delegate && !self.installs_old_release().await;
        rollout::run(session, upgrade.clone(), may_delegate, self.lock).await?;
        summary(api, &upgrade, 0).await
    }

    /// Whether a leader with the new binary would leave the upgrade where it is.
    async fn installs_old_release(&self) -> bool {
        let Some(Target { machine, binary, .. }) = self.targets.iter().find(|target| target.is_pending()) else {
            return false;
        };

        // COMPAT(0.5): those machines do not report it. If this one cannot run the binary either, it is taken for a
        // newer release, because a downgrade from there needs that release's own client.
        let reported =
            machine.call(Action::Status).await.ok().and_then(|mut status| status.versions.remove(&binary.sha256));
        let version = match reported {
            Some(version) => Ok(version),
            None => in_memory::version(binary).await,
        };

        let version = version.inspect_err(|error| tracing::debug!("the new binary's version is unknown: {error:#}"));
        version.ok().and_then(|version| Release::parse(&version)).is_some_and(|release| release < Release::PREVIOUS)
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
            machine.stage(binary, &step).await.with_context(|| describe_transfer(machine, binary))?;
        }

        let step = self.progress.step("taking a backup");
        let backup = api.request(&backup::NOW, &()).await.context("taking a backup")?;
        if let Some(warning) = backup.warning {
            eprintln!("warning: {warning}");
        }
        step.set_message(format!("backup: {} on {}", backup.path, backup.server));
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
