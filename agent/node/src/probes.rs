//! Whether this node's pods reach those of others: a few peers are tried at a time, all in turn (docs/decisions/0035-ways-between-nodes.md).
//!
//! Silence has two ends. A node takes the blame only when nobody answers although the servers name two of them that are Ready and reach others. One that never was Ready stays
//! so then; any other only takes no new pods, because what runs on a node that is not Ready is evicted.

use super::Options;
use super::link::Link;
use super::machine::Condition;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use skiff_client::grpc;
use skiff_daemon::supervise;
use skiff_network::{Network, Overlay, Peer};
use skiff_proto::fleet::NodeNames;
use skiff_types::keys::{NETWORK_CONDITION, PEER_SAMPLE, PEERS_REACHABLE};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);
const SERVER_WITHIN: Duration = Duration::from_secs(10);
/// One may lie.
const WITNESSES_MIN: usize = 2;
/// There from when the node was Ready for the first time.
const WAS_READY: &str = "was-ready";

/// The nodes to which the kernel knows the way; None until the servers have named them.
pub type Routed = watch::Sender<Option<Arc<Vec<Peer>>>>;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Standing {
    Alone,
    Answered,
    /// Nobody answers, and nobody is known who should.
    Undecided,
    /// Witnesses did not answer, once: they may have died a moment ago.
    Suspect,
    CutOff,
}

impl Standing {
    /// After a round in which nobody answered.
    fn unanswered(self, witnesses: usize) -> Standing {
        match self {
            _ if witnesses < WITNESSES_MIN => Standing::Undecided,
            Standing::Suspect | Standing::CutOff => Standing::CutOff,
            _ => Standing::Suspect,
        }
    }

    fn condition(self, fault: &str) -> Condition {
        let (reason, message) = match self {
            Standing::Alone => ("NoPeers", "there is no other node".into()),
            Standing::Answered => {
                (PEERS_REACHABLE, "ICMP, TCP, UDP and large packets pass to another node and back".into())
            }
            Standing::Undecided | Standing::Suspect => {
                ("Undecided", format!("no node answers, which may be their fault; {fault}"))
            }
            Standing::CutOff => ("NoPeerAnswers", format!("nodes that reach others do not answer this one; {fault}")),
        };
        Condition { kind: NETWORK_CONDITION, status: self == Standing::CutOff, reason, message }
    }
}

/// Starts the threads that keep the node's network working on a host that other software changes.
fn maintain(options: &Options, link: &Link, network: &Network) -> anyhow::Result<()> {
    let events = link.clone();
    network.start_repairs(move |message| events.warn("NetworkRepaired", message))?;
    if !options.network.no_peer_probes && options.network.overlay() == Overlay::Auto {
        network.start_fallback()?;
    }
    if options.network.no_firewall_rules {
        return skiff_network::firewall::withdraw();
    }
    let (link, layer_port) = (link.clone(), options.registries.layer_port());
    network.start_firewall(layer_port, move || link.servers().iter().flat_map(|server| server.parse()).collect())
}

/// Says that the node is Ready: at once where it has been before, otherwise when the probes allow it.
pub fn start(options: &Options, link: &Link, network: &Network) -> Routed {
    if let Err(error) = maintain(options, link, network) {
        tracing::error!(
            "cannot watch the host's network, so changes by other software will not be repaired: {error:#}"
        );
    }
    let routed = Routed::default();
    let is_off = options.network.no_peer_probes || options.network.overlay() == Overlay::None;
    let is_ready = is_off || link.dir().join(WAS_READY).exists() || !network.pods().is_empty();
    if is_ready {
        admit(link);
    }
    if !is_off {
        let (link, network, peers) = (link.clone(), network.clone(), routed.subscribe());
        tokio::spawn(supervise::forever("probes", move || {
            rounds(link.clone(), network.clone(), peers.clone(), is_ready)
        }));
    }
    routed
}

fn admit(link: &Link) {
    link.change_state(|state| state.is_wired = true);
    if let Err(error) = std::fs::write(link.dir().join(WAS_READY), "") {
        tracing::warn!("that this node was Ready could not be kept in {}: {error}", link.dir().display());
    }
}

async fn rounds(link: Link, network: Network, mut routed: watch::Receiver<Option<Arc<Vec<Peer>>>>, mut is_ready: bool) {
    let (order, mut turn, mut standing, mut pause) = (RandomState::new(), 0, Standing::Alone, PAUSE_MIN);
    while let Ok(Some(peers)) = routed.wait_for(Option::is_some).await.map(|peers| peers.clone()) {
        let names = sample(peers.iter().map(|peer| peer.name.as_str()).collect(), &order, turn);
        let survey = |name: &String| tokio::spawn(fault(network.clone(), name.clone()));
        let mut surveys: FuturesUnordered<_> = names.iter().map(survey).collect();
        // Where no outcome could keep it back, the node waits for none.
        if !is_ready && witnesses(&link, &names).await.is_some_and(|count| count < WITNESSES_MIN) {
            is_ready = true;
            admit(&link);
        }
        let mut faults = Vec::new();
        while let Some(Ok(Some(fault))) = surveys.next().await {
            faults.push(fault);
        }
        let now = match faults.len() {
            _ if names.is_empty() => Standing::Alone,
            failed if failed < names.len() => Standing::Answered,
            _ => match witnesses(&link, &names).await {
                Some(count) => standing.unanswered(count),
                None => {
                    tokio::time::sleep(PAUSE_MIN).await;
                    continue;
                }
            },
        };
        if !is_ready && !matches!(now, Standing::Suspect | Standing::CutOff) {
            is_ready = true;
            admit(&link);
        }
        pause = if now == standing { PAUSE_MAX.min(2 * pause) } else { PAUSE_MIN };
        if now != standing {
            tell(&link, now.condition(faults.first().map_or("", String::as_str)));
        }
        (standing, turn) = (now, turn + 1);
        surveys.count().await;
        tokio::time::sleep(PAUSE_MIN).await;
        // Among few, a new node is tried at once. Among many, one comes all the time.
        tokio::select! {
            () = tokio::time::sleep(pause - PAUSE_MIN) => {}
            Ok(()) = routed.changed(), if peers.len() < PEER_SAMPLE => {}
        }
    }
}

fn tell(link: &Link, condition: Condition) {
    if condition.status {
        tracing::warn!("{}", condition.message);
        link.warn(condition.reason, condition.message.clone());
    }
    link.change_state(|state| state.reach = Some(condition));
}

/// Whose turn it is. Each node has an order of its own, so that none is tried by all at once and none can choose its place.
fn sample(mut names: Vec<&str>, order: &RandomState, turn: usize) -> Vec<String> {
    names.sort_by_cached_key(|name| order.hash_one(name));
    (0..PEER_SAMPLE.min(names.len())).map(|nth| names[(turn * PEER_SAMPLE + nth) % names.len()].to_owned()).collect()
}

async fn fault(network: Network, node: String) -> Option<String> {
    let found = match network.survey(node.clone()).await {
        Ok(ways) if ways.is_empty() => "it is gone, or its pods are of another family".into(),
        Ok(ways) => ways.into_iter().find_map(|way| way.fault)?,
        Err(error) => format!("{error:#}"),
    };
    Some(format!("to {node}: {found}"))
}

/// How many of these should have answered, as the first server says; None where none does.
async fn witnesses(link: &Link, names: &[String]) -> Option<usize> {
    if names.len() < WITNESSES_MIN {
        return Some(0);
    }
    let mut asked = JoinSet::new();
    for channel in link.servers().iter().flat_map(|server| link.channel(server)) {
        let names = NodeNames { names: names.to_vec() };
        asked.spawn(async move { tokio::time::timeout(SERVER_WITHIN, grpc::client(channel).witnesses(names)).await });
    }
    loop {
        match asked.join_next().await? {
            Ok(Ok(Ok(answer))) => return Some(answer.into_inner().names.len()),
            // A server of an earlier version.
            Ok(Ok(Err(status))) if status.code() == tonic::Code::Unimplemented => return Some(0),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_takes_two_witnesses_twice_to_blame_a_node() {
        let check = |rounds: &[usize], expect: bool| {
            let standing = rounds.iter().copied().fold(Standing::Answered, Standing::unanswered);
            assert_eq!(standing.condition("").status, expect, "{rounds:?}");
        };
        check(&[1, 1, 1], false);
        check(&[8], false);
        check(&[8, 0, 8], false);
        check(&[2, 2], true);
        check(&[2, 2, 0], false);
    }

    #[test]
    fn a_few_are_tried_at_a_time_and_all_in_turn() {
        for count in [0_usize, 3, 100] {
            let (names, order): (Vec<_>, _) = ((0..count).map(|n| n.to_string()).collect(), RandomState::new());
            let rounds =
                (0..=count / PEER_SAMPLE).map(|turn| sample(names.iter().map(String::as_str).collect(), &order, turn));
            let tried = rounds.inspect(|round| assert_eq!(round.len(), count.min(PEER_SAMPLE))).flatten();
            assert_eq!(tried.collect::<std::collections::BTreeSet<_>>().len(), count);
        }
    }
}
