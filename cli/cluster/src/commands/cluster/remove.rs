//! `skiff cluster remove`: drains a machine, uninstalls it, and deletes its server and its Node.
//!
//! The Node is deleted last, so a repeated command still finds a machine that it has already uninstalled.

use anyhow::{Context as _, anyhow, bail, ensure};
use skiff_base::quorum::{self, Absence, Quorum, Voter};
use skiff_client::kinds::{Node, NodeExt as _, Pod, ResourceExt as _};
use skiff_client::{Api, ResultExt as _};
use skiff_console::confirm::ConfirmArgs;
use skiff_console::progress::ProgressArgs;
use skiff_disruption::{Disruption, Question, StorageCost, cost};
use skiff_health::text::names;
use skiff_operations::connection::KubeconfigArgs;
use skiff_operations::hosts::control::{Server, State};
use skiff_operations::hosts::host::{Facts, Host, Unreachable, is_same_cluster};
use skiff_operations::hosts::kubeconfig::{UserConfig, first_responding, update_servers};
use skiff_operations::hosts::ssh::{Destination, quote};
use skiff_operations::maintenance::Session;
use skiff_operations::polling::Poller;
use skiff_operations::relays::{ADD_RELAY, dependent_pair};
use skiff_operations::whatif::WhatIf;
use skiff_operations::{drain, images, node_networks, storage};
use skiff_routes::operations::{DrainRequest, Request};
use skiff_storage::local_volumes::LocalVolume;
use skiff_view::claims::claim_of;
use std::collections::BTreeSet;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The other servers may have to elect a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(30);
/// A server that has just joined is still fetching the images.
const IMAGES_TIMEOUT: Duration = Duration::from_secs(10);
/// Agents are still connecting to such a server.
const CONNECTIONS_TIMEOUT: Duration = Duration::from_secs(10);

/// Drain a host, uninstall Skiff there over SSH, and delete it from the cluster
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

fn has_address(state: &State, name: &str, hostname: &str) -> bool {
    let mut addresses = [state.addresses(name, "InternalIP"), state.addresses(name, "ExternalIP")].concat();
    addresses.extend(state.server(name).and_then(Server::address).map(|address| address.ip()));
    name == hostname || hostname.parse().is_ok_and(|ip| addresses.contains(&ip))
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

/// What the removal of a server would do to the others, if it is harmful.
fn quorum_loss(servers: &[Server], name: &str) -> Option<String> {
    servers.iter().find(|server| server.name == name && server.is_voter())?;
    let voters = servers.iter().filter(|server| server.is_voter());
    let voters: Vec<_> = voters.map(|server| Voter { name: server.name.clone(), is_up: server.is_up() }).collect();

    match quorum::without(&voters, name, Absence::Leaves) {
        Quorum::Kept => None,
        Quorum::TooFewServers => Some(format!(
            "{name} is the last server, so this DELETES THE CLUSTER; add another server first, or take a backup"
        )),
        Quorum::NeedsServer(other) => Some(format!(
            "the cluster would LOSE ITS QUORUM, because {other} is down; start it, or run `skiff cluster remove --lost {other}`"
        )),
    }
}

/// Describes the running agents that reach no server but this one, if there are any.
async fn stranded_agents(api: &Api, state: &State, name: &str) -> Option<String> {
    let others: Vec<_> = state.voters().filter(|server| server.name != name).filter_map(Server::address).collect();
    let agents = state.nodes.iter().filter(|node| node.is_ready() && state.server(node.name()).is_none());
    let networks = node_networks::read(api, &Vec::from_iter(agents.map(Node::name))).await;

    let remains = |connection: &skiff_routes::checkup::ServerConnection| {
        others.iter().any(|other| other.ip() == connection.advertised)
            && (connection.dialed == connection.advertised || !has_address(state, name, &connection.dialed.to_string()))
    };
    let mut stranded = Vec::new();
    let mut unknown = Vec::new();
    for (agent, network) in &networks {
        match network {
            Ok(network) if network.servers.iter().any(remains) => {}
            Ok(_) => stranded.push(agent.as_str()),
            Err(_) => unknown.push(agent.as_str()),
        }
    }

    if stranded.is_empty() {
        if !unknown.is_empty() {
            eprintln!("warning: cannot tell whether these agents reach another server: {}", names(unknown));
        }
        return None;
    }

    let addresses: Vec<_> = others.iter().map(ToString::to_string).collect();
    Some(format!(
        "{name} is the ONLY SERVER that {} can reach; allow connections from there to {}, or give a server behind NAT \
         a --node-external-ip",
        names(stranded),
        addresses.join(" and ")
    ))
}

/// The data and the paths that only this node has, each with the way to save it.
async fn node_losses(api: &Api, name: &str, is_drainable: bool, options: &Options) -> anyhow::Result<Vec<String>> {
    let mut losses = Vec::new();
    let cluster = WhatIf::load(api).await?;
    let view = &cluster.view;

    let replicated = storage::status_if_enabled(api).await?;
    let question = Question::new(Disruption::Removal, name, jiff::Timestamp::now());
    let cost = cost(view, &Question { storage: replicated.as_ref(), ..question });

    let (movable, fixed): (Vec<_>, Vec<_>) =
        cost.only_copies.iter().partition(|volume| LocalVolume::of(volume).is_some());
    for volume in fixed.iter().filter(|volume| claim_of(volume).is_some()) {
        losses.push(format!("{name} has the ONLY COPY of the PersistentVolume {}; move its data first", volume.name()));
    }

    let volumes = movable.len();
    if volumes > 0 && !(is_drainable && options.move_volumes) {
        let fix = if is_drainable { "pass --move-volumes" } else { "volumes can move only while their node is Ready" };
        let volumes = skiff_types::plural::count(volumes, "volume");
        losses.push(format!("{name} has the ONLY COPY of {volumes} (see `skiff volume ls`); {fix}"));
    }

    let decode = |(key, _)| cluster.object(key).map(skiff_client::kinds::decode);
    let pods: Vec<Pod> = view.pods_on(name).map(decode).collect::<Result<_, _>>()?;
    let services = pods.iter().filter(|pod| skiff_compose_proto::folders::service_of(pod).is_some());
    let mounts = services.flat_map(skiff_compose_proto::folders::written_by).filter(|mount| !mount.is_excluded);
    let mut paths = recorded_folders(api, name).await?;
    paths.extend(mounts.map(|mount| mount.path));
    for path in paths {
        losses.push(format!("{name} has the ONLY COPY of the folder {path}; move the folder and its workload first"));
    }

    if cost.storage == Some(StorageCost::LosesCopy) {
        losses.push(format!(
            "{name} has a copy of the replicated volumes; run `skiff storage add NEW --replace {name}` or `skiff storage \
             remove {name}` first"
        ));
    }

    if let Some((one, other)) = dependent_pair(view, name) {
        losses.push(format!("{name} is the ONLY RELAY between the pods on {one} and {other}; {ADD_RELAY}"));
    }
    Ok(losses)
}

/// The node's folders that backups know of, which include those of stopped services and other `hostPath` volumes.
async fn recorded_folders(api: &Api, name: &str) -> anyhow::Result<BTreeSet<String>> {
    let status = api.request(&skiff_routes::backup::STATUS, &()).await.context("listing the cluster's data")?;

    let folders = status.data.into_iter().filter(|item| item.is_folder && item.node == name && !item.is_excluded);
    Ok(folders.map(|folder| folder.name).collect())
}

/// Fails if the cluster would lose something, unless the user has passed `--force` and confirms.
async fn check_losses(
    api: &Api,
    state: &State,
    name: &str,
    is_drainable: bool,
    options: &Options,
) -> anyhow::Result<()> {
    let mut losses = Vec::from_iter(quorum_loss(&state.servers, name));
    if losses.is_empty() && state.server(name).is_some_and(Server::is_up) {
        let poller = Poller::new(POLL_INTERVAL, IMAGES_TIMEOUT);
        losses.extend(poller.watch(|| images::loss_without(api, name), Option::is_none).await?);

        let poller = Poller::new(POLL_INTERVAL, CONNECTIONS_TIMEOUT);
        losses.extend(poller.repeat(|| stranded_agents(api, state, name), Option::is_none).await);
    }
    losses.extend(node_losses(api, name, is_drainable, options).await?);
    ensure!(
        losses.is_empty() || options.force,
        "nothing was changed: {}\nTo remove it anyway, pass --force.",
        losses.join("\n")
    );

    losses.extend(options.purge.then(|| format!("--purge deletes the volumes and backups on {name}")));
    confirm(&losses, options)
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
    if options.dry_run {
        outln!("delete {name} from the cluster");
        return Ok(());
    }

    let api = session.api;
    let others = state.voters().filter(|server| server.name != name);
    let mut addresses = vec![api.host().to_owned()];
    addresses.extend(others.flat_map(|server| state.api_addresses(server)));

    let failure = || format!("cannot delete {name} from the cluster; repeat this command");
    let plan = session.submit(&Request::Deletion { name: name.into() }, false).await.with_context(failure)?;
    let operation = plan.and_then(|plan| plan.id);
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

/// For a cluster with a server of an earlier release.
async fn delete_directly(api: &Api, name: &str) -> anyhow::Result<()> {
    if State::read(api).await?.server(name).is_some() {
        api.remove_member(name).await?;
    }
    api.all::<Node>().delete(name).await.if_found()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first server is the one to remove.
    #[test]
    fn a_server_stays_if_the_cluster_needs_it() {
        for (servers, expected) in [
            ("leader:up", Some("DELETES THE CLUSTER")),
            ("leader:up learner:up", Some("DELETES THE CLUSTER")),
            ("leader:up voter:up", None),
            ("voter:down leader:up voter:up", None),
            ("learner:down leader:up", None),
            ("voter:up leader:up voter:down", Some("--lost s2")),
            ("voter:up leader:up voter:up voter:up voter:down", None),
            ("voter:up leader:up voter:up voter:down voter:down", Some("LOSE ITS QUORUM")),
        ] {
            let server = |(index, text): (usize, &str)| {
                let (role, status) = text.split_once(':').unwrap();
                Server {
                    name: format!("s{index}"),
                    role: skiff_json::from_value(role.into()).unwrap(),
                    api: String::new(),
                    status: skiff_json::from_value(status.into()).unwrap(),
                }
            };
            let list: Vec<_> = servers.split(' ').enumerate().map(server).collect();

            let loss = quorum_loss(&list, "s0");
            assert_eq!(loss.is_some(), expected.is_some(), "{servers}");
            assert!(loss.unwrap_or_default().contains(expected.unwrap_or_default()), "{servers}");
            assert_eq!(quorum_loss(&list, "agent"), None);
        }
    }
}
