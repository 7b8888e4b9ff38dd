//! `skiff cluster remove`: drains a machine, uninstalls it, and deletes its server and its Node.
//!
//! The Node is deleted last, so a repeated command still finds a machine that it has already uninstalled.

use anyhow::{Context as _, anyhow, bail, ensure};
use skiff_base::quorum::Voter;
use skiff_client::kinds::{Node, NodeExt as _, Pod, ResourceExt as _};
use skiff_client::polling::Poller;
use skiff_client::{Api, ResultExt as _};
use skiff_compose_proto::folders::{service_of, written_by};
use skiff_console::confirm::ConfirmArgs;
use skiff_console::progress::ProgressArgs;
use skiff_health::text::names;
use skiff_maintenance::losses::{self, Connections, Holdings, Leaving};
use skiff_operations::connection::KubeconfigArgs;
use skiff_operations::hosts::control::{Server, State};
use skiff_operations::hosts::host::{Facts, Host, Unreachable, is_same_cluster};
use skiff_operations::hosts::kubeconfig::{UserConfig, first_responding, update_servers};
use skiff_operations::hosts::ssh::{Destination, quote};
use skiff_operations::maintenance::Session;
use skiff_operations::whatif::WhatIf;
use skiff_operations::{drain, images, node_networks, storage};
use skiff_routes::operations::{DrainRequest, Request};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The other servers may have to elect a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(30);
/// A server that has just joined is still fetching the images.
const IMAGES_TIMEOUT: Duration = Duration::from_secs(10);
/// Agents are still connecting to such a server.
const CONNECTIONS_TIMEOUT: Duration = Duration::from_secs(10);

/// Drain a host, take it out of the cluster, and delete its store, images and logs over SSH; --purge also its volumes
///
/// The command fails before it changes anything if the cluster would lose its quorum, its last server or the only copy
/// of some data, or if a workload would be left with no pod that runs. After an interruption, run it again.
#[derive(clap::Args, Debug)]
#[group(id = "removal")]
pub struct Options {
    /// [USER@]HOST[:PORT] or an SSH alias; with --lost, also the name of the node or server
    host: String,
    /// The machine is gone for good, so only delete it from the cluster
    #[arg(long, conflicts_with_all = ["move_volumes", "purge"])]
    lost: bool,
    /// Move its local-path volumes to other nodes first
    #[arg(long)]
    move_volumes: bool,
    /// Also evict pods that have emptyDir or ephemeral volumes, whose data is lost
    #[arg(long)]
    delete_emptydir_data: bool,
    /// Also delete the volumes and backups that remain on the host
    #[arg(long)]
    purge: bool,
    /// Continue even if the drain fails, or the cluster loses its quorum, its last server, a workload or data
    #[arg(long)]
    force: bool,
    /// Only print what would move, and what would be interrupted or lost
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    progress: ProgressArgs,
    #[command(flatten)]
    cluster: KubeconfigArgs,
}

pub async fn run(options: Options) -> anyhow::Result<()> {
    let destination = Destination::parse(&options.host)?;
    let api = options.cluster.api()?;
    let state = State::read(&api).await?;
    if options.lost {
        return remove_lost(&destination, &api, &state, &options).await;
    }

    let remove = async |hosts: &[Host]| remove_reachable(&hosts[0], &api, &state, &options).await;
    match Host::with_all(&[&destination], options.progress, remove).await {
        Err(error) if error.is::<Unreachable>() => {
            Err(anyhow!("{error:#}\nIf the machine is gone for good, pass --lost."))
        }
        outcome => outcome,
    }
}

async fn remove_lost(destination: &Destination, api: &Api, state: &State, options: &Options) -> anyhow::Result<()> {
    let label = &destination.label;
    let names = state.names();
    let name = match names.iter().find(|name| *name == label) {
        Some(name) => *name,
        None => {
            let hostname = destination.resolve().await?.hostname;
            let matching: Vec<_> = names.iter().filter(|name| has_address(state, name, &hostname)).collect();
            let [name] = matching[..] else {
                bail!(
                    "{label} is not one machine of the cluster, so it may be removed already; there are {}",
                    names.join(", ")
                )
            };
            *name
        }
    };

    let is_running = state.node(name).is_some_and(Node::is_ready) || state.server(name).is_some_and(Server::is_up);
    ensure!(!is_running, "{name} is running; remove it without --lost, or switch it off first");
    check_losses(api, state, name, false, options).await?;
    delete(&Session::new(api, options.progress), state, name, options).await
}

fn addresses(state: &State, name: &str) -> Vec<IpAddr> {
    let mut addresses = [state.addresses(name, "InternalIP"), state.addresses(name, "ExternalIP")].concat();
    addresses.extend(state.server(name).and_then(Server::address).map(|address| address.ip()));
    addresses
}

fn has_address(state: &State, name: &str, hostname: &str) -> bool {
    name == hostname || hostname.parse().is_ok_and(|ip| addresses(state, name).contains(&ip))
}

async fn remove_reachable(host: &Host, api: &Api, state: &State, options: &Options) -> anyhow::Result<()> {
    let label = &host.label;
    let facts = host.inspect(None).await.context(label.clone())?;
    host.progress.finish();
    let name = identify(&facts, api, state).context(label.clone())?;

    let is_last = name.as_ref().is_some_and(|name| state.voters().all(|server| server.name == *name));
    let is_drainable = !is_last && name.as_ref().and_then(|name| state.node(name)).is_some_and(Node::is_ready);
    match &name {
        Some(name) => check_losses(api, state, name, is_drainable, options).await?,
        None if options.purge => confirm(&[format!("--purge deletes the volumes and backups on {label}")], options)?,
        None => {}
    }

    let session = Session::new(api, options.progress);
    let removal = async {
        if let (Some(name), false) = (&name, is_last) {
            drain(&session, name, is_drainable, options).await?;
        }

        let is_installed = facts.joined.is_some() || !facts.installed.is_empty();
        if (is_installed || (name.is_some() && !facts.binaries.is_empty()))
            && let Err(error) = uninstall(host, &facts, options).await
        {
            session.cancel().await;
            return Err(error.context(label.clone()));
        }
        finish(&session, label, name.as_deref(), is_last, state, options).await
    };
    session.until_interrupted(removal).await
}

async fn finish(
    session: &Session<'_>,
    label: &str,
    name: Option<&str>,
    is_last: bool,
    state: &State,
    options: &Options,
) -> anyhow::Result<()> {
    match name {
        Some(_) if is_last && !options.dry_run => {
            outln!("removed {label}, which was the last server; the cluster no longer exists");
            UserConfig::open(options.cluster.source().file.as_deref())?.forget(&session.api.ca)
        }
        Some(name) => delete(session, state, name, options).await,
        None => {
            outln!("{label} is not a machine of the cluster");
            Ok(())
        }
    }
}

/// Returns the name of the host's server or Node, if the cluster has one.
fn identify(facts: &Facts, api: &Api, state: &State) -> anyhow::Result<Option<String>> {
    let name = facts.name(&Default::default());
    let info = |name: &str| state.node(name).and_then(Node::info);
    let is_running =
        |name: &str| state.node(name).is_some_and(Node::is_ready) || state.server(name).is_some_and(Server::is_up);
    let is_this_boot = |name: &str| info(name).is_some_and(|info| info.boot_id == facts.boot_id);

    if let Some(joined) = &facts.joined {
        ensure!(is_same_cluster(&joined.ca, &api.ca), "it belongs to another cluster; select that with --context");
        let is_replaced = state.node(&name).is_some_and(Node::is_ready) && !is_this_boot(&name);
        ensure!(!is_replaced, "another machine runs as {name}, and stays; run `skiff uninstall` on this one");
        return Ok(state.names().contains(&name.as_str()).then_some(name));
    }

    // The host was uninstalled, by an interrupted command or by hand.
    let is_own = |other: &&str| {
        info(other).is_some_and(|info| info.machine_id == facts.machine_id)
            && (is_this_boot(other) || (*other == name && !is_running(other)))
    };
    let own = state.names().into_iter().find(is_own);
    ensure!(
        own.is_some() || !state.names().contains(&name.as_str()),
        "it is not the cluster's machine {name}; if that is gone, run `skiff cluster remove --lost {name}`"
    );
    Ok(own.map(String::from))
}

/// The agents' connections to the servers, and the agents that do not report theirs.
async fn connections(api: &Api, state: &State, name: &str) -> (Connections, Vec<String>) {
    let agents = state.nodes.iter().filter(|node| node.is_ready() && state.server(node.name()).is_none());
    let others = state.voters().filter(|server| server.name != name);
    let mut connections = Connections {
        other_servers: others.filter_map(Server::address).collect(),
        own_addresses: addresses(state, name),
        ..Connections::default()
    };

    let mut unknown = Vec::new();
    for (agent, network) in node_networks::read(api, &Vec::from_iter(agents.map(Node::name))).await {
        match network {
            Ok(network) => _ = connections.of_agents.insert(agent, network.servers),
            Err(_) => unknown.push(agent),
        }
    }
    (connections, unknown)
}

/// The node's folders that its Compose services write to, and those that backups know of, which include those of
/// stopped services and other `hostPath` volumes.
async fn folders(api: &Api, cluster: &WhatIf, name: &str) -> anyhow::Result<BTreeSet<String>> {
    let status = api.request(&skiff_routes::backup::STATUS, &()).await.if_supported();
    let status = status.context("listing the cluster's data")?.unwrap_or_else(|| {
        // COMPAT(0.1): those servers have no such list, and an upgrade needs the lost machine removed first.
        eprintln!("warning: cannot tell whether stopped services have folders on {name}");
        skiff_routes::backup::ClusterStatus::default()
    });

    let recorded = status.data.into_iter().filter(|item| item.is_folder && item.node == name && !item.is_excluded);
    let mut paths: BTreeSet<_> = recorded.map(|folder| folder.name).collect();

    let decode = |(key, _)| cluster.object(key).map(skiff_client::kinds::decode);
    let pods: Vec<Pod> = cluster.view.pods_on(name).map(decode).collect::<Result<_, _>>()?;
    let mounts = pods.iter().filter(|pod| service_of(pod).is_some()).flat_map(written_by);
    paths.extend(mounts.filter(|mount| !mount.is_excluded).map(|mount| mount.path));
    Ok(paths)
}

/// Fails if the cluster would lose something, unless the user has passed `--force` and confirms.
async fn check_losses(
    api: &Api,
    state: &State,
    name: &str,
    is_drainable: bool,
    options: &Options,
) -> anyhow::Result<()> {
    let voters = state.voters().map(|server| Voter { name: server.name.clone(), is_up: server.is_up() });
    let voters: Vec<_> = voters.collect();
    let mut holdings = Holdings::default();

    if losses::of_quorum(&voters, name).is_none() && state.server(name).is_some_and(Server::is_up) {
        let poller = Poller::new(POLL_INTERVAL, IMAGES_TIMEOUT);
        holdings.images = poller.watch(|| images::only_on(api, name), BTreeSet::is_empty).await?;

        let poller = Poller::new(POLL_INTERVAL, CONNECTIONS_TIMEOUT);
        let (found, unknown) =
            poller.repeat(|| connections(api, state, name), |(found, _)| found.stranded().is_empty()).await;
        if found.stranded().is_empty() && !unknown.is_empty() {
            let agents = names(unknown.iter().map(String::as_str));
            eprintln!("warning: cannot tell whether these agents reach another server: {agents}");
        }
        holdings.connections = found;
    }

    let cluster = WhatIf::load(api).await?;
    holdings.storage = storage::status_if_enabled(api).await?;
    holdings.folders = folders(api, &cluster, name).await?;

    let machine = Leaving { name, is_drainable, moves_volumes: options.move_volumes };
    let mut found = losses::list(machine, &voters, &holdings, &cluster.view, jiff::Timestamp::now());
    ensure!(found.is_empty() || options.force, losses::refusal(&found));

    found.extend(options.purge.then(|| format!("--purge deletes the volumes and backups on {name}")));
    confirm(&found, options)
}

fn confirm(losses: &[String], options: &Options) -> anyhow::Result<()> {
    if losses.is_empty() {
        return Ok(());
    }
    outln!("{}", losses.join("\n"));
    if options.dry_run { Ok(()) } else { options.confirm.ask() }
}

/// Takes the removal's turn, also for a machine that cannot be drained.
async fn drain(session: &Session<'_>, node: &str, is_drainable: bool, options: &Options) -> anyhow::Result<()> {
    let Options { move_volumes, delete_emptydir_data, force, dry_run, .. } = *options;
    let drain = DrainRequest { node: node.into(), move_volumes, delete_emptydir_data, ..DrainRequest::default() };

    drain::run(session, Request::Removal { drain, is_drainable, force }, dry_run).await
}

async fn uninstall(host: &Host, facts: &Facts, options: &Options) -> anyhow::Result<()> {
    let binary = facts.binaries.first().context("it has no skiff binary; copy one to /usr/local/bin there")?;
    if options.dry_run {
        outln!("uninstall Skiff on {}", host.label);
        return Ok(());
    }

    let force = if options.force { "--force" } else { "" };
    let purge = if options.purge { "--purge" } else { "" };

    let step = options.progress.step(format!("uninstalling {}", host.label));
    let command = format!("{} uninstall --yes {force} {purge}", quote(binary));
    let output = host.session.follow(&command, |line| step.set_message(format!("{}  {line}", host.label))).await?;
    drop(step);

    // The lines before this one announce what has happened since.
    let report = output.lines().skip_while(|line| *line != "uninstalled Skiff");
    report.for_each(|line| outln!("{}: {line}", host.label));
    Ok(())
}

/// Deletes a machine's server and Node, and points the kubeconfig at another server if it needs one.
async fn delete(session: &Session<'_>, state: &State, name: &str, options: &Options) -> anyhow::Result<()> {
    if state.server(name).is_some() {
        eprintln!(
            "warning: a kubeconfig from before the other servers joined, such as that of a CI job, may know only {name}; \
             replace it with `skiff compose access grant` or `skiff kubeconfig create`"
        );
    }
    if options.dry_run {
        outln!("delete {name} from the cluster");
        return Ok(());
    }

    let api = session.api;
    let others = state.voters().filter(|server| server.name != name);
    let mut addresses = vec![api.host().to_owned()];
    addresses.extend(others.flat_map(|server| state.api_addresses(server)));

    let failure = || format!("cannot delete {name} from the cluster; repeat this command");
    let operation = session.delegate(&Request::Deletion { name: name.into() }).await.with_context(failure)?;
    if let Some(id) = operation {
        session.follow(id, None, Duration::ZERO).await?;
    }

    let delete = || async {
        if operation.is_none() {
            delete_directly(api, name).await?;
        }
        State::read(api).await
    };
    let remaining = Poller::new(POLL_INTERVAL, ELECTION_TIMEOUT).retry(delete, |_| true).await;
    let remaining = remaining.with_context(failure)?;

    update_servers(api, options.cluster.source().file.as_deref()).await;
    let is_virtual = api.addresses().await?.virtual_ip.is_some_and(|ip| ip.api == api.host());
    if !is_virtual && let Some(address) = first_responding(api, &addresses).await.filter(|found| found != api.host()) {
        let config = UserConfig::open(options.cluster.source().file.as_deref());
        if let Err(error) = config.and_then(|config| config.redirect(api, &address)) {
            eprintln!("warning: {} no longer responds; use {address} in your kubeconfig: {error:#}", api.host());
        }
    }
    outln!("removed {name}; {}", remaining.summary());
    Ok(())
}

/// For a cluster whose leader cannot do it.
async fn delete_directly(api: &Api, name: &str) -> anyhow::Result<()> {
    if State::read(api).await?.server(name).is_some() {
        api.remove_member(name).await?;
    }
    api.all::<Node>().delete(name).await.if_found()?;
    Ok(())
}
