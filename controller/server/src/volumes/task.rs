//! The leader's task that runs the current phase of each move, and cancels it when the stored state changes.

use super::mover::Mover;
use super::stored;
use crate::state::Leader;
use skiff_daemon::tasks::{TaskResult, Tasks};
use skiff_storage::volume_moves::{Move, Phase};
use skiff_view::Changes;
use tokio::sync::broadcast::error::RecvError;

pub async fn run(leader: Leader) -> TaskResult {
    let mut changes = leader.leading.changes.subscribe();
    leader.leading.wait_for_view().await?;
    let mut running: Vec<Tasks<Mover>> = Vec::new();

    loop {
        let due = runnable(stored::moves(&leader.leading.view.read()));
        running.retain(|tasks| due.contains(&tasks.context().moving));

        for moving in due {
            if running.iter().all(|tasks| tasks.context().moving != moving) {
                let subject = moving.volumes[0].to_string();
                let tasks = Tasks::new(Mover::new(leader.clone(), moving)).about(subject);
                tasks.spawn("volume-move", Mover::run_phase);
                running.push(tasks);
            }
        }

        loop {
            match changes.recv().await {
                Ok(Changes::These(batch))
                    if batch.iter().all(|change| change.resource.plural != "persistentvolumes") => {}
                Err(RecvError::Closed) => return Ok(()),
                _ => break,
            }
        }
    }
}

/// Selects moves so that no volume is in two active ones. Concurrent requests can store such a pair.
fn runnable(mut moves: Vec<Move>) -> Vec<Move> {
    moves.retain(|moving| moving.phase != Phase::Failed);
    moves.sort_by_key(|moving| (!matches!(moving.phase, Phase::Stopping | Phase::Switched), moving.id));

    let mut selected: Vec<Move> = Vec::new();
    for moving in moves {
        let blocks =
            |other: &Move| other.phase.is_active() && moving.volumes.iter().any(|volume| other.includes(&volume.name));
        if !selected.iter().any(blocks) {
            selected.push(moving);
        }
    }
    selected
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_storage::volume_moves::MovedVolume;

    #[test]
    fn a_move_that_holds_a_volume_runs_before_any_other() {
        let moving = |id, phase, names: &[&str]| {
            let volumes = names.iter().map(|name| MovedVolume { name: name.to_string(), ..Default::default() });
            Move {
                id,
                phase,
                volumes: volumes.collect(),
                from: "n1".into(),
                to: "n2".into(),
                class: None,
                error: String::new(),
            }
        };
        let moves = vec![
            moving(1, Phase::RollingBack, &["b"]),
            moving(2, Phase::Stopping, &["a", "b"]),
            moving(3, Phase::RolledBack, &["c", "d"]),
            moving(4, Phase::Copying, &["d"]),
            moving(5, Phase::Failed, &["e"]),
        ];

        let ids: Vec<_> = runnable(moves).iter().map(|moving| moving.id).collect();
        assert_eq!(ids, [2, 3, 4]);
    }
}
