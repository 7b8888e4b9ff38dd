//! What the cluster would lose with a machine.
//!
//! `skiff cluster remove` lists it for the user's confirmation, and the leader decides again when the removal's turn
//! has come. Each collects the [`Holdings`] in its own way.

mod relays;
#[cfg(test)]
mod tests;

pub use relays::{ADD_RELAY, dependent_pair};

use jiff::Timestamp;
use skiff_base::quorum::{self, Absence, Quorum, Voter};
use skiff_disruption::{Disruption, Question, StorageCost, cost};
use skiff_health::text::names;
use skiff_routes::checkup::ServerConnection;
use skiff_storage::local_volumes::LocalVolume;
use skiff_view::View;
use skiff_view::claims::claim_of;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

#[derive(Clone, Copy, Debug)]
pub struct Leaving<'a> {
    pub name: &'a str,
    pub is_drainable: bool,
    pub moves_volumes: bool,
}

/// What a machine holds, as far as the view does not show it.
#[derive(Clone, Debug, Default)]
pub struct Holdings {
    /// The images of the built-in registry that no other server has.
    pub images: BTreeSet<String>,
    pub connections: Connections,
    /// The folders that its pods write to, also those of stopped services.
    pub folders: BTreeSet<String>,
    /// `None` without replicated storage.
    pub storage: Option<skiff_storage::status::Status>,
}

/// How the agents reach the servers. It is empty unless a running server leaves.
#[derive(Clone, Debug, Default)]
pub struct Connections {
    /// Those of each agent that runs no server, and has responded.
    pub of_agents: BTreeMap<String, Vec<ServerConnection>>,
    /// The API addresses of the voters that stay.
    pub other_servers: Vec<SocketAddr>,
    /// The addresses of the machine that leaves.
    pub own_addresses: Vec<IpAddr>,
}

impl Connections {
    /// The agents that reach no server but the one that leaves.
    pub fn stranded(&self) -> Vec<&str> {
        // Behind NAT, an agent may reach another server through the address of this one.
        let remains = |connection: &ServerConnection| {
            self.other_servers.iter().any(|other| other.ip() == connection.advertised)
                && (connection.dialed == connection.advertised || !self.own_addresses.contains(&connection.dialed))
        };
        let stranded = self.of_agents.iter().filter(|(_, connections)| !connections.iter().any(remains));
        stranded.map(|(agent, _)| agent.as_str()).collect()
    }
}

/// Each loss, with the way to avoid it.
pub fn list(machine: Leaving<'_>, voters: &[Voter], holdings: &Holdings, view: &View, now: Timestamp) -> Vec<String> {
    let name = machine.name;
    let mut losses = Vec::from_iter(of_quorum(voters, name));

    // Without a quorum, these follow from that loss.
    if losses.is_empty() {
        losses.extend(of_images(name, &holdings.images));
        losses.extend(of_connections(name, &holdings.connections));
    }

    let question = Question::new(Disruption::Removal, name, now);
    let cost = cost(view, &Question { storage: holdings.storage.as_ref(), ..question });
    let (movable, fixed): (Vec<_>, Vec<_>) =
        cost.only_copies.iter().partition(|volume| LocalVolume::of(volume).is_some());

    for volume in fixed.iter().filter(|volume| claim_of(volume).is_some()) {
        let volume = volume.metadata.name.as_deref().unwrap_or_default();
        losses.push(format!("{name} has the ONLY COPY of the PersistentVolume {volume}; move its data first"));
    }
    let are_moved = machine.is_drainable && machine.moves_volumes;
    if !movable.is_empty() && !are_moved {
        let fix = if machine.is_drainable {
            "pass --move-volumes"
        } else if voters.iter().all(|voter| voter.name == name) {
            "add another server first, and then pass --move-volumes"
        } else {
            "volumes can move only while their node is Ready"
        };
        let volumes = skiff_types::plural::count(movable.len(), "volume");
        losses.push(format!("{name} has the ONLY COPY of {volumes} (see `skiff volume ls`); {fix}"));
    }
    for path in &holdings.folders {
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
    losses
}

/// The error of a removal that has these losses.
pub fn refusal(losses: &[String]) -> String {
    format!("nothing was changed: {}\nTo remove it anyway, pass --force.", losses.join("\n"))
}

pub fn of_quorum(voters: &[Voter], name: &str) -> Option<String> {
    voters.iter().find(|voter| voter.name == name)?;

    match quorum::without(voters, name, Absence::Leaves) {
        Quorum::Kept => None,
        Quorum::TooFewServers => Some(format!(
            "{name} is the last server, so this DELETES THE CLUSTER; add another server first with `skiff cluster add --server`, \
             or take a backup"
        )),
        Quorum::NeedsServer(other) => Some(format!(
            "the cluster would LOSE ITS QUORUM, because {other} is down; start it, or run `skiff cluster remove --lost {other}`"
        )),
    }
}

pub fn of_images(server: &str, images: &BTreeSet<String>) -> Option<String> {
    let fix = "wait until another server has fetched it, or run `skiff image rm`";
    let listed = names(images.iter().map(String::as_str));
    (!images.is_empty()).then(|| format!("{server} has the ONLY COPY of {listed}; {fix}"))
}

fn of_connections(server: &str, connections: &Connections) -> Option<String> {
    let stranded = connections.stranded();
    if stranded.is_empty() {
        return None;
    }

    let addresses: Vec<_> = connections.other_servers.iter().map(ToString::to_string).collect();
    Some(format!(
        "{server} is the ONLY SERVER that {} can reach; allow connections from there to {}, or give a server behind NAT \
         a --node-external-ip",
        names(stranded),
        addresses.join(" and ")
    ))
}
