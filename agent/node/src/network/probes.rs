//! Pod network reachability probes to other nodes, a few peers at a time in rotation
//! (docs/decisions/0035-inter-node-network.md).
//!
//! A failed probe may be the fault of either side. A node considers itself cut off only if no peer responds although
//! the servers confirm that two of them are Ready and reach others. A node that was never Ready then stays NotReady.
//! Any other node only stops accepting pods, because NotReady would evict its pods.

use crate::context::Agent;
use crate::link::Link;
use crate::machine::Condition;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use skiff_client::grpc;
use skiff_daemon::tasks::TaskResult;
use skiff_health::placement::{Cause, End};
use skiff_network::{Network, Overlay};
use skiff_proto::fleet::NodeNames;
use skiff_types::keys::{NETWORK_CONDITION, PEER_SAMPLE, PEERS_REACHABLE};
use std::hash::{BuildHasher as _, RandomState};
use std::path::Path;
use std::time::Duration;
use tokio::task::JoinSet;

const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// A node that is cut off is listed as a problem, which should end soon after the fault.
const CUT_OFF_PAUSE_MAX: Duration = Duration::from_secs(4);
const SERVER_TIMEOUT: Duration = Duration::from_secs(10);
/// A single witness may be wrong or malicious.
const WITNESSES_MIN: usize = 2;
/// Marker file, created when the node first becomes Ready.
const WAS_READY: &str = "was-ready";

#[derive(Debug, Clone, Copy, PartialEq)]
enum Reachability {
    Alone,
    Reachable,
    /// No peer responds, but too few are known to be healthy.
    Undecided,
    /// Witnesses failed to respond once; they may have just crashed.
    Suspect,
    CutOff,
}

impl Reachability {
    /// Returns the state after a round in which no peer responded.
    fn after_failed_round(self, witnesses: usize) -> Reachability {
        match self {
            _ if witnesses < WITNESSES_MIN => Reachability::Undecided,
            Reachability::Suspect | Reachability::CutOff => Reachability::CutOff,
            _ => Reachability::Suspect,
        }
    }

    fn condition(self, fault: &str) -> Condition {
        let (reason, message) = match self {
            Reachability::Alone => ("NoPeers", "there is no other node".into()),
            Reachability::Reachable => {
                (PEERS_REACHABLE, "ICMP, TCP, UDP and large packets pass to another node and back".into())
            }
            Reachability::Undecided | Reachability::Suspect => {
                ("Undecided", format!("no peer responds, which may be a fault of the peers; {fault}"))
            }
            Reachability::CutOff => {
                ("NoPeerAnswers", format!("nodes that reach other nodes do not respond to this one; {fault}"))
            }
        };
        Condition { kind: NETWORK_CONDITION, status: self == Reachability::CutOff, reason, message }
    }
}

/// Probes peers and marks the node Ready: immediately if it was Ready before, otherwise when the probes allow it.
pub async fn run(agent: &Agent) -> TaskResult {
    let Agent { options, link, network, .. } = agent;
    let is_disabled = options.network.no_peer_probes || options.network.overlay() == Overlay::None;
    let is_ready = is_disabled || was_ready(link.dir()) || !network.pods().is_empty();
    if is_ready {
        mark_ready(link);
    }

    if is_disabled { Ok(()) } else { probe_loop(agent, is_ready).await }
}

/// Whether the node with this agent directory has ever been Ready.
pub fn was_ready(dir: &Path) -> bool {
    dir.join(WAS_READY).exists()
}

fn mark_ready(link: &Link) {
    link.change_state(|state| state.is_network_up = true);
    if let Err(error) = std::fs::write(link.dir().join(WAS_READY), "") {
        tracing::warn!("could not record this node's readiness in {}: {error}", link.dir().display());
    }
}

async fn probe_loop(agent: &Agent, mut is_ready: bool) -> TaskResult {
    let Agent { link, network, .. } = agent;
    let mut routed_peers = agent.routed_peers.subscribe();
    let order = RandomState::new();
    let mut round = 0;
    let mut reachability = Reachability::Alone;
    let mut interval = PAUSE_MIN;

    loop {
        let peers = routed_peers.wait_for(Option::is_some).await?.clone().unwrap_or_default();
        let names = sample(peers.iter().map(|peer| peer.name.as_str()).collect(), &order, round);
        let spawn_probe = |name: &String| tokio::spawn(fault(network.clone(), name.clone()));
        let mut probes: FuturesUnordered<_> = names.iter().map(spawn_probe).collect();

        // Skip the wait if no probe result could block readiness.
        if !is_ready && witnesses(link, &names).await.is_some_and(|count| count < WITNESSES_MIN) {
            is_ready = true;
            mark_ready(link);
        }

        let mut faults = Vec::new();
        while let Some(Ok(Some(fault))) = probes.next().await {
            faults.push(fault);
        }
        let current = match faults.len() {
            _ if names.is_empty() => Reachability::Alone,
            failed if failed < names.len() => Reachability::Reachable,
            _ => match witnesses(link, &names).await {
                Some(count) => reachability.after_failed_round(count),
                None => {
                    tokio::time::sleep(PAUSE_MIN).await;
                    continue;
                }
            },
        };

        if !is_ready && !matches!(current, Reachability::Suspect | Reachability::CutOff) {
            is_ready = true;
            mark_ready(link);
        }
        let pause_max = if current == Reachability::CutOff { CUT_OFF_PAUSE_MAX } else { PAUSE_MAX };
        interval = if current == reachability { pause_max.min(2 * interval) } else { PAUSE_MIN };
        if current != reachability {
            tracing::debug!(now = ?current, ?faults, "the reachability of other nodes has changed");
            let fault = nat_fault(agent).or(faults.into_iter().next());
            report_condition(link, current.condition(&fault.unwrap_or_default()));
        }
        reachability = current;
        round += 1;

        probes.count().await;
        tokio::time::sleep(PAUSE_MIN).await;
        // In a small cluster, probe a new node immediately. In a large one, nodes join too often for that.
        tokio::select! {
            () = tokio::time::sleep(interval - PAUSE_MIN) => {}
            Ok(()) = routed_peers.changed(), if peers.len() < PEER_SAMPLE => {}
        }
    }
}

/// The probes would take NAT for a firewall.
fn nat_fault(agent: &Agent) -> Option<String> {
    let placement = super::placement::of(agent);
    let own = End { name: "this node", is_server: false, placement: Some(&placement) };
    let cause = own.cause(&End { name: "its server", is_server: true, placement: None });
    matches!(cause, Cause::Nat { .. }).then(|| format!("{}: {}", cause.description(), cause.next_step()))
}

fn report_condition(link: &Link, condition: Condition) {
    if condition.status {
        tracing::warn!("{}", condition.message);
        link.warn(condition.reason, condition.message.clone());
    }
    link.change_state(|state| state.reachability = Some(condition));
}

/// Selects the peers for this round. Each node uses a random order, so no peer is probed by all at once or can choose
/// its position.
pub fn sample(mut names: Vec<&str>, order: &RandomState, round: usize) -> Vec<String> {
    names.sort_by_cached_key(|name| order.hash_one(name));
    (0..PEER_SAMPLE.min(names.len())).map(|nth| names[(round * PEER_SAMPLE + nth) % names.len()].to_owned()).collect()
}

async fn fault(network: Network, node: String) -> Option<String> {
    let cause = match network.probe_node(node.clone()).await {
        Ok(paths) if paths.is_empty() => "the node is gone, or its pods use another IP family".into(),
        Ok(paths) => paths.into_iter().find_map(|path| path.fault)?,
        Err(error) => format!("{error:#}"),
    };
    Some(format!("to {node}: {cause}"))
}

/// Returns how many of these peers should have responded, according to the first server to reply, or `None` if none
/// does.
async fn witnesses(link: &Link, names: &[String]) -> Option<usize> {
    if names.len() < WITNESSES_MIN {
        return Some(0);
    }

    let mut requests = JoinSet::new();
    for channel in link.servers().iter().flat_map(|server| link.channel(server)) {
        let names = NodeNames { names: names.to_vec() };
        requests
            .spawn(async move { tokio::time::timeout(SERVER_TIMEOUT, grpc::client(channel).witnesses(names)).await });
    }

    loop {
        match requests.join_next().await? {
            Ok(Ok(Ok(response))) => return Some(response.into_inner().names.len()),
            // COMPAT(0.1): servers of format 1 lack this call.
            Ok(Ok(Err(status))) if status.code() == tonic::Code::Unimplemented => return Some(0),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cut_off_requires_two_witnesses_in_two_rounds() {
        let check = |rounds: &[usize], expected: bool| {
            let reachability = rounds.iter().copied().fold(Reachability::Reachable, Reachability::after_failed_round);
            assert_eq!(reachability.condition("").status, expected, "{rounds:?}");
        };

        check(&[1, 1, 1], false);
        check(&[8], false);
        check(&[8, 0, 8], false);
        check(&[2, 2], true);
        check(&[2, 2, 0], false);
    }

    #[test]
    fn samples_all_peers_in_rotation() {
        for count in [0_usize, 3, 100] {
            let names: Vec<_> = (0..count).map(|n| n.to_string()).collect();
            let order = RandomState::new();

            let rounds =
                (0..=count / PEER_SAMPLE).map(|turn| sample(names.iter().map(String::as_str).collect(), &order, turn));
            let probed = rounds.inspect(|round| assert_eq!(round.len(), count.min(PEER_SAMPLE))).flatten();
            assert_eq!(probed.collect::<std::collections::BTreeSet<_>>().len(), count);
        }
    }
}
