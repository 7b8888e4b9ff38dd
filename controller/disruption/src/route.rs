//! How each kind of disruption treats a pod, before the capacity of other nodes is considered.

use crate::fate::{Data, Fate, is_healthy};
use crate::needs::template_of;
use crate::obstacle::Obstacle;
use crate::question::{Disruption, Question};
use skiff_failover::fencing::{Failover, is_unreachable};
use skiff_failover::suspicion;
use skiff_reconcile::failover::{Policy, Wait, needs_host_data, policy};
use skiff_reconcile::moves::files::{Files, files};
use skiff_reconcile::moves::{Departure, departure, pull, tolerates_cordon};
use skiff_storage::local_volumes::LocalVolume;
use skiff_view::{Key, Lease, Pod, View};

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Route {
    /// Its replacement needs capacity beside it.
    Spare,
    /// Its replacement needs capacity once it has stopped.
    Restart,
    Fixed(Fate),
}

/// `unstartable` is why its replacement would start on no node.
pub(crate) fn route(view: &View, question: &Question<'_>, pod: &Pod, unstartable: Option<Obstacle>) -> Route {
    if pod.is_deleting() || pull::is_puller(pod) {
        return Route::Fixed(Fate::Terminating);
    }

    match question.disruption {
        Disruption::Drain | Disruption::Removal => in_drain(view, question, pod, unstartable),
        Disruption::Reboot => in_reboot(view, pod, unstartable),
        Disruption::Loss => in_loss(view, pod, unstartable),
        Disruption::Rebalance => in_rebalance(view, pod, unstartable),
        Disruption::VolumeMove => Route::Fixed(with_volume(view, pod, unstartable)),
    }
}

/// The fate of a pod that no other node takes.
pub(crate) fn stranded(disruption: Disruption, obstacle: Obstacle) -> Fate {
    match disruption {
        Disruption::Drain | Disruption::Removal => Fate::Down(obstacle),
        Disruption::Reboot | Disruption::Loss => Fate::Waits(obstacle),
        Disruption::Rebalance | Disruption::VolumeMove => Fate::Blocks(obstacle),
    }
}

fn is_job(pod: &Pod) -> bool {
    pod.identity.controller().is_some_and(|owner| owner.kind == "Job")
}

fn names_node(view: &View, pod: &Pod) -> bool {
    template_of(view, pod).and_then(|template| template.spec?.node_name).is_some_and(|name| !name.is_empty())
}

fn data_obstacle(view: &View, pod: &Pod) -> Option<Obstacle> {
    if needs_host_data(view, pod) {
        return Some(Obstacle::HostData);
    }
    matches!(files(view, pod), Files::Left).then_some(Obstacle::Files)
}

fn is_movable_volume(view: &View, name: &str) -> bool {
    view.persistent_volumes.get(&Key::new("", name)).is_some_and(|volume| LocalVolume::of(volume).is_some())
}

fn in_drain(view: &View, question: &Question<'_>, pod: &Pod, unstartable: Option<Obstacle>) -> Route {
    Route::Fixed(match (departure(view, pod), unstartable) {
        (Departure::WithNode, _) => Fate::WithNode,
        (Departure::Stays(Wait::NoController), _) => Fate::Ends,
        (Departure::Stays(Wait::Stays), _) => Fate::Blocks(Obstacle::NamesNode),
        _ if is_job(pod) => Fate::Aborted,
        (_, Some(obstacle)) if is_healthy(pod) => Fate::Blocks(obstacle),
        (_, Some(obstacle)) => Fate::Down(obstacle),
        (Departure::Stays(Wait::LocalVolume(name)), _) if question.moves_volumes && is_movable_volume(view, &name) => {
            with_volume(view, pod, None)
        }
        (Departure::Stays(wait), _) => Fate::Down(Obstacle::Policy(wait)),
        (Departure::Spare, _) => return Route::Spare,
        (Departure::Restart, _) => return Route::Restart,
    })
}

fn in_reboot(view: &View, pod: &Pod, unstartable: Option<Obstacle>) -> Route {
    let runs_once = pod.spec.restart_policy.as_deref() == Some("Never");

    Route::Fixed(match (departure(view, pod), unstartable, data_obstacle(view, pod)) {
        _ if is_job(pod) => Fate::Finishes,
        (_, Some(obstacle), _) if is_healthy(pod) && obstacle.prevents_restart() => Fate::Blocks(obstacle),
        (Departure::WithNode, ..) => Fate::WithNode,
        (Departure::Stays(Wait::NoController), ..) if runs_once => Fate::Ends,
        (Departure::Stays(wait), ..) => Fate::Waits(Obstacle::Policy(wait)),
        // Its replacement might come back to the node.
        _ if tolerates_cordon(pod) => Fate::Waits(Obstacle::Policy(Wait::Stays)),
        (_, Some(obstacle), _) | (_, None, Some(obstacle)) => Fate::Waits(obstacle),
        (Departure::Spare, ..) => return Route::Spare,
        (Departure::Restart, ..) => return Route::Restart,
    })
}

fn in_rebalance(view: &View, pod: &Pod, unstartable: Option<Obstacle>) -> Route {
    let obstacle = match (departure(view, pod), unstartable.or_else(|| data_obstacle(view, pod))) {
        (Departure::WithNode, _) => Obstacle::Policy(Wait::BelongsToNode),
        (Departure::Stays(wait), _) => Obstacle::Policy(wait),
        (_, Some(obstacle)) => obstacle,
        (Departure::Spare, None) => return Route::Spare,
        (Departure::Restart, None) => return Route::Restart,
    };
    Route::Fixed(Fate::Blocks(obstacle))
}

fn with_volume(view: &View, pod: &Pod, unstartable: Option<Obstacle>) -> Fate {
    match unstartable {
        Some(obstacle) if is_healthy(pod) => Fate::Blocks(obstacle),
        _ if names_node(view, pod) => Fate::Blocks(Obstacle::NamesNode),
        _ => Fate::Restarted { to: None },
    }
}

fn in_loss(view: &View, pod: &Pod, unstartable: Option<Obstacle>) -> Route {
    // The lease already reflects the servers' flag and the namespace's annotation.
    let is_fenced = pod.lease == Lease::Armed;
    let silent = view.nodes.values().filter(|node| suspicion::is_silent(node) || is_unreachable(node)).count();

    let obstacle = match policy(view, Failover::Wait, pod) {
        _ if unstartable.as_ref().is_some_and(Obstacle::prevents_restart) => unstartable,
        Policy::Spare if !is_fenced && names_node(view, pod) => Some(Obstacle::Policy(Wait::Stays)),
        Policy::Fence if !is_fenced => Some(Obstacle::UnconfirmedLease),
        Policy::Wait(wait) if !is_fenced => Some(Obstacle::Policy(wait)),
        // For a single node, the better reason is that there is no other.
        _ if silent > 1 && suspicion::are_most_silent(silent, view.nodes.len()) => Some(Obstacle::MostNodesSilent),
        _ => unstartable,
    };
    match obstacle {
        Some(obstacle) => Route::Fixed(Fate::Waits(obstacle)),
        None if is_fenced => Route::Restart,
        None => Route::Spare,
    }
}

/// The data that a pod with this fate no longer has afterwards.
pub(crate) fn data_left(view: &View, disruption: Disruption, pod: &Pod, fate: &Fate) -> Vec<Data> {
    let is_planned_move = match fate {
        Fate::Replaced { .. } | Fate::Restarted { .. } => disruption != Disruption::Loss,
        Fate::Down(_) | Fate::Aborted | Fate::Ends => false,
        _ => return Vec::new(),
    };
    let is_tied_to_node = match fate {
        Fate::Waits(Obstacle::Policy(_)) => true,
        Fate::Down(Obstacle::Policy(_)) => disruption != Disruption::Removal,
        _ => false,
    };
    let loses_files = match files(view, pod) {
        Files::None | Files::Copied => false,
        Files::CopiedAfterStop => matches!(disruption, Disruption::Loss | Disruption::Removal) && !is_planned_move,
        Files::Left => true,
    };

    let kinds = [
        (Data::Scratch, pod.has_empty_dir || !pod.ephemeral.is_empty()),
        (Data::HostPath, !is_tied_to_node && needs_host_data(view, pod)),
        (Data::Files, !is_tied_to_node && loses_files),
    ];
    kinds.into_iter().filter_map(|(data, is_left)| is_left.then_some(data)).collect()
}
