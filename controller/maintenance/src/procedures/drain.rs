//! Empties a node: moves its volumes, cordons it, moves its pods, and waits until replicated storage releases it.

use super::recovery;
use super::round::{Effect, Refusal, Round, has_lasted, join};
use super::volumes::{self, Transfer};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use skiff_disruption::{Cost, Disruption, Drain, Fate, Interruption, Limits, Note, Promises, Question, Step, cost};
use skiff_failover::pod_moves::is_cordoned;
use skiff_routes::operations::{DrainRequest, Line, State};
use skiff_storage::volume_moves::Move;
use skiff_view::{Key, Pod, View};
use std::collections::{BTreeMap, BTreeSet};

/// The longest time in which no pod leaves the node.
const IDLE_SECONDS_MAX: u64 = 600;
const CORDON_SECONDS_MAX: u64 = 30;

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Purpose {
    Drain,
    Removal,
    ForcedRemoval,
}

impl Purpose {
    fn disruption(self) -> Disruption {
        if self == Purpose::Drain { Disruption::Drain } else { Disruption::Removal }
    }

    fn limits(self, request: &DrainRequest) -> Limits {
        let outage = match self {
            _ if request.no_downtime => Interruption::None,
            Purpose::Removal => Interruption::Restart,
            Purpose::Drain | Purpose::ForcedRemoval => Interruption::Lasting,
        };
        let may_lose_scratch = request.delete_emptydir_data || request.force || self == Purpose::ForcedRemoval;
        Limits { outage, may_lose: self != Purpose::Removal, may_lose_scratch }
    }

    /// A volume that the user wants moved is never left behind.
    fn tolerates_failure(self, request: &DrainRequest) -> bool {
        self == Purpose::ForcedRemoval && !request.move_volumes
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Phase {
    /// Begins the next move of volumes. The cordon follows the last one, so that a pod can start here again if its
    /// move is rolled back.
    Preparing,
    MovingVolumes(Transfer),
    Evicting(Drain),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeDrain {
    /// Its moves are those that have not begun.
    request: DrainRequest,
    purpose: Purpose,
    pub promises: Promises,
    /// The workloads whose restart the plan announced.
    restarted: BTreeSet<String>,
    /// The number of serving pods that a removal must leave to each controller, by UID.
    required: BTreeMap<String, usize>,
    phase: Phase,
    /// When the drain last made progress.
    pub(crate) since: Timestamp,
    fewest_pods: Option<usize>,
}

/// The pods that a drain would evict if it began now.
pub(crate) fn evicted_pods(node: &str, view: &View, now: Timestamp) -> Vec<Key> {
    let cost = cost(view, &Question::new(Disruption::Drain, node, now));
    let evicted =
        cost.pods.iter().filter(|cost| !matches!(cost.fate, Fate::WithNode | Fate::Terminating | Fate::Finishes));

    evicted.map(|cost| Key::clone(&cost.pod.identity.key)).collect()
}

impl NodeDrain {
    pub(crate) fn plan(
        request: &DrainRequest,
        purpose: Purpose,
        view: &View,
        now: Timestamp,
    ) -> Result<(NodeDrain, Vec<Line>), Refusal> {
        let node = &request.node;
        view.nodes.get(&Key::new("", node)).ok_or_else(|| Refusal::NoSuchNode(node.clone()))?;

        let question =
            Question { moves_volumes: request.move_volumes, ..Question::new(purpose.disruption(), node, now) };
        let cost = cost(view, &question);
        let limits = purpose.limits(request);

        let mut objections: Vec<_> =
            limits.objections(question.disruption, &cost).iter().map(Note::to_string).collect();
        let overruled = if request.force { std::mem::take(&mut objections) } else { Vec::new() };
        objections.extend(volume_objection(request, view));
        if !limits.may_lose {
            objections.extend(stopped_services(&cost));
        }
        if !objections.is_empty() && !purpose.tolerates_failure(request) {
            let objections = objections.join("\n");
            return Err(Refusal::Objection(match purpose {
                Purpose::Removal => format!("nothing was changed: {objections}\nTo remove it anyway, pass --force."),
                Purpose::Drain | Purpose::ForcedRemoval => objections,
            }));
        }

        let healthy = cost.pods.iter().filter(|cost| cost.pod.is_ready() && cost.fate != Fate::WithNode);
        let restarted = healthy.clone().filter(|cost| matches!(cost.fate, Fate::Restarted { .. }));
        let owners = healthy.filter_map(|cost| Some((cost.pod.identity.controller()?.uid.clone(), 1)));
        let drain = NodeDrain {
            request: request.clone(),
            purpose,
            promises: Promises::new(limits, [&cost]),
            restarted: restarted.map(|cost| cost.workload.clone()).collect(),
            required: if purpose == Purpose::Removal { owners.collect() } else { BTreeMap::new() },
            phase: Phase::Preparing,
            since: now,
            fewest_pods: None,
        };

        let mut lines = describe(request, view, &cost);
        lines
            .extend(overruled.iter().map(|objection| Line::Stdout(format!("--force will overrule this: {objection}"))));
        Ok((drain, lines))
    }

    /// The move of volumes that is under way, with its size in bytes.
    pub fn moving(&self, view: &View) -> Option<(Move, u64)> {
        let Phase::MovingVolumes(Transfer { planned, .. }) = &self.phase else { return None };
        volumes::stored_move(view, planned)
            .filter(|moving| moving.phase.is_active())
            .map(|moving| (moving, planned.bytes))
    }

    /// The workloads that may be down now. Pods keep running while their volumes are copied, which can take hours.
    pub fn interrupted(&self) -> Option<&BTreeSet<String>> {
        let stops_pods =
            matches!(self.phase, Phase::Evicting(_) | Phase::MovingVolumes(Transfer { has_arrived: true, .. }));
        stops_pods.then_some(&self.restarted)
    }

    pub(crate) fn step(&mut self, round: &mut Round<'_>) -> State {
        let node = self.request.node.clone();
        let state = round.final_failure().map_or_else(|| self.advance(round), State::Failed);
        let State::Failed(mut reason) = state else { return state };

        if matches!(self.phase, Phase::Evicting(_)) && round.is_cordoned(&node) {
            reason = format!(
                "node {node} stays cordoned, so no pod starts there; repeat the command, or run `skiff uncordon {node}`: \
                 {reason}"
            );
        }
        if self.purpose.tolerates_failure(&self.request) {
            round.lines.push(Line::Stderr(format!("continuing because of --force: {reason}")));
            return State::Done;
        }
        State::Failed(if self.purpose == Purpose::Drain { reason } else { format!("draining {node}: {reason}") })
    }

    fn advance(&mut self, round: &mut Round<'_>) -> State {
        let view = round.view;
        let node = &self.request.node;
        let exists = view.nodes.get(&Key::new("", node)).is_some();

        self.phase = match &mut self.phase {
            Phase::Preparing if !self.request.moves.is_empty() => {
                match volumes::take_next(&mut self.request.moves, round) {
                    Ok(planned) => Phase::MovingVolumes(Transfer::new(view, planned)),
                    Err(waiting) => return waiting,
                }
            }
            Phase::Preparing if round.is_cordoned(node) => {
                Phase::Evicting(Drain::new(node, self.purpose.disruption(), round.now))
            }
            Phase::Preparing if has_lasted(self.since, CORDON_SECONDS_MAX, round.now) => {
                return State::Failed(round.failure().unwrap_or_else(|| format!("node {node} does not stay cordoned")));
            }
            Phase::Preparing => {
                round.effects.push(Effect::Cordon(node.clone()));
                return State::Waiting("moving pods".into());
            }
            Phase::MovingVolumes(transfer) => match transfer.step(&mut self.since, round) {
                State::Done => Phase::Preparing,
                state => return state,
            },
            Phase::Evicting(_) if exists && !round.is_cordoned(node) => {
                return State::Failed(format!("the drain is called off, because node {node} was uncordoned"));
            }
            Phase::Evicting(drain) => {
                let step = drain.step(view, &self.promises, round.reserved, round.now);
                round.awaits_deploy = step.awaits_deploy;
                let is_idle = has_lasted(self.since, IDLE_SECONDS_MAX, round.now);
                let in_the_way = if self.request.force { in_the_way(&step, is_idle) } else { Vec::new() };

                let overruled = drain.overrule(view, in_the_way);
                if overruled.is_empty() {
                    return self.evict(&step, round);
                }
                let warning = |note| format!("warning: --force deletes its workload's pods on {node}, although {note}");
                round.lines.extend(overruled.into_iter().map(warning).map(Line::Stderr));
                Phase::Evicting(drain.clone())
            }
        };
        self.since = round.now;
        State::NEXT_STEP
    }

    fn evict(&mut self, step: &Step, round: &mut Round<'_>) -> State {
        let view = round.view;
        let node = &self.request.node;
        if !self.purpose.tolerates_failure(&self.request) && !volumes::lasting_on(view, node).is_empty() {
            return State::Failed("the node has gained a volume meanwhile".into());
        }
        if step.is_stuck() {
            let notes = join(&step.blocked, "; ");
            return State::Failed(format!(
                "{notes}. Fix that, or delete a pod that may stop with `skiff delete pod NAME`, or pass --force"
            ));
        }

        let remaining = view.pods_on(node).filter(|(_, pod)| !pod.is_finished()).count();
        if self.fewest_pods.is_none_or(|fewest| remaining < fewest) {
            self.fewest_pods = Some(remaining);
            self.since = round.now;
        }

        let guard = view.pods_on(node).map(|(_, pod)| pod).find(|pod| is_storage_guard(pod));
        let waiting = match (step.waiting.first(), guard) {
            (Some(note), _) => round.failure().unwrap_or_else(|| note.to_string()),
            (None, Some(guard)) => {
                // The rejection of its eviction has the reason.
                round.effects.push(Effect::Evict(guard.clone()));
                let reason = round.failure().unwrap_or_else(|| "it is checking the other copies".into());
                format!("replicated storage has not released the node: {reason}")
            }
            (None, None) => {
                round.lines.extend(step.returned.iter().map(|note| Line::Stderr(format!("warning: {note}"))));
                return self.finish(&step.down, round);
            }
        };

        if has_lasted(self.since, IDLE_SECONDS_MAX, round.now) {
            return State::Failed(waiting);
        }
        round.move_pods(step);
        State::Waiting(waiting)
    }

    fn finish(&self, down: &[Note], round: &mut Round<'_>) -> State {
        round.lines.extend(down.iter().map(|note| Line::Stderr(format!("warning: {note}"))));
        if !down.is_empty()
            && let Some(workload) = recovery::unrecovered(round.view, &self.required, &BTreeMap::new())
        {
            return State::Failed(workload);
        }

        round.lines.push(Line::Stdout(format!("node {} is drained", self.request.node)));
        if !down.is_empty() {
            let pods: Vec<_> = down.iter().map(|note| &note.pod).collect();
            round.lines.push(Line::Stdout(format!("still down: {}", join(&pods, ", "))));
        }
        State::Done
    }
}

/// What a forced drain no longer waits for.
fn in_the_way(step: &Step, is_idle: bool) -> Vec<&Note> {
    match step {
        _ if is_idle => step.blocked.iter().chain(&step.waiting).collect(),
        _ if step.is_stuck() => step.blocked.iter().collect(),
        _ => step.held.iter().collect(),
    }
}

/// The leader deletes this pod once replicated storage can spare the machine.
fn is_storage_guard(pod: &Pod) -> bool {
    pod.identity.key.namespace == "kube-system"
        && pod.identity.controller().is_some_and(|owner| owner.kind == "CSIDriver")
}

fn volume_objection(request: &DrainRequest, view: &View) -> Option<String> {
    let mut targets = request.moves.iter().map(|planned| &planned.to);
    if let Some(to) = targets.find(|to| view.nodes.get(&Key::new("", *to)).is_none_or(|node| is_cordoned(node))) {
        return Some(format!("node {to} no longer takes volumes; repeat the command"));
    }

    let mut left = volumes::lasting_on(view, &request.node);
    left.retain(|volume| !request.moves.iter().any(|planned| planned.volumes.contains(&volume.name)));
    let fix = if request.move_volumes {
        "it is new there, so repeat the command"
    } else {
        "add --move-volumes, or use `kubectl drain` to leave it there"
    };
    (!left.is_empty()).then(|| format!("the node has the volume of {}; {fix}", join(&left, ", ")))
}

fn stopped_services(cost: &Cost) -> impl Iterator<Item = String> {
    cost.left_files.iter().filter(|files| files.heir.is_none()).map(ToString::to_string)
}

fn describe(request: &DrainRequest, view: &View, cost: &Cost) -> Vec<Line> {
    let mut pods: Vec<_> =
        cost.pods.iter().filter(|cost| cost.fate != Fate::WithNode && !is_storage_guard(&cost.pod)).collect();
    pods.sort_by_key(|cost| cost.key());

    // The client describes the moves of volumes, with their pods.
    pods.retain(|cost| !request.moves.iter().any(|planned| volumes::is_used_by(view, planned, &cost.pod)));

    let mut lines = Vec::new();
    for cost in pods {
        lines.push(format!("evict the pod {}", cost.key()));
        lines.extend(std::iter::once(cost.summary()).chain(cost.remarks()).map(|sentence| format!("  {sentence}")));
    }
    lines.into_iter().chain(stopped_services(cost)).map(Line::Stdout).collect()
}
