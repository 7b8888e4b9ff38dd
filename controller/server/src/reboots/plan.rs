//! Selects the machines of a run, and describes what their reboots will interrupt.

use super::pods;
use super::survey::{self, Statuses};
use crate::ServerState;
use jiff::Timestamp;
use skiff_routes::reboot::{History, Machine, Plan, Run, Selection};
use std::collections::BTreeMap;

#[derive(Debug, Default, PartialEq)]
pub struct Choice {
    pub machines: Vec<Machine>,
    /// The selected machines that cannot be rebooted, each with a sentence that says why.
    pub rejected: BTreeMap<String, String>,
    /// The machines that may need a reboot, for all that is known.
    pub unknown: BTreeMap<String, String>,
}

pub fn choose(selection: &Selection, statuses: Statuses) -> Choice {
    let if_needed = matches!(selection, Selection::Needed | Selection::Window);
    let mut choice = Choice::default();

    for (name, status) in statuses {
        let obstacle = match status {
            Err(error) if if_needed => {
                choice.unknown.insert(name.clone(), format!("node {name} is left out, because {error}"));
                continue;
            }
            Err(error) => error,
            Ok(status) if if_needed && !status.is_needed => continue,
            Ok(survey::NodeStatus { obstacle: Some(obstacle), .. }) => obstacle,
            Ok(status) => {
                choice.machines.push(Machine { name, boot_id: status.boot_id, ..Machine::default() });
                continue;
            }
        };
        choice.rejected.insert(name.clone(), format!("node {name} cannot be rebooted: {obstacle}"));
    }
    choice
}

/// Agents go first, because a fault of the new kernel costs least there.
pub fn new_run(server: &ServerState, selection: Selection, mut machines: Vec<Machine>, history: History) -> Run {
    let voters = survey::voters(server);
    machines.sort_by_key(|machine| (machine.name == server.options.name, voters.contains(&machine.name)));

    Run { started: Timestamp::now(), selection, machines, history, ..Run::default() }
}

/// Simulates the scheduler for each machine, which takes long in a large cluster.
pub async fn describe(server: &ServerState, run: &Run, mut notes: Vec<String>) -> anyhow::Result<Plan> {
    let view = server.view.read();
    let voters = survey::voters(server);
    let nodes = survey::node_names(&view);

    if !matches!(run.selection, Selection::Named(_)) {
        let bare = voters.iter().filter(|name| !nodes.contains(name));
        notes.extend(bare.map(|name| format!("server {name} is left out, because it has no agent")));
    }

    let describe = move |machine: &Machine| {
        let mut planned = pods::forecast(&view, &machine.name);
        if voters.len() < 3 && voters.contains(&machine.name) {
            planned.interrupted.push("the API and failover, because the cluster has fewer than three servers".into());
        }
        planned
    };
    let selected = run.machines.clone();
    let machines = tokio::task::spawn_blocking(move || selected.iter().map(describe).collect()).await?;

    Ok(Plan { machines, notes, reboot_seconds: run.history.reboot_seconds })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_machine_is_left_out_silently() {
        let status = |is_needed, obstacle: Option<&str>| {
            Ok(survey::NodeStatus { boot_id: "1".into(), is_needed, obstacle: obstacle.map(String::from) })
        };
        let statuses = Statuses::from([
            ("current".into(), status(false, None)),
            ("due".into(), status(true, None)),
            ("old".into(), Err("it is old".into())),
            ("shared".into(), status(false, Some("it shares"))),
            ("shared-due".into(), status(true, Some("it shares"))),
        ]);

        for (selection, machines, rejected, unknown) in
            [(Selection::All, "current due", 3, 0), (Selection::Needed, "due", 1, 1), (Selection::Window, "due", 1, 1)]
        {
            let choice = choose(&selection, statuses.clone());
            let names: Vec<_> = choice.machines.iter().map(|machine| machine.name.as_str()).collect();

            assert_eq!(names.join(" "), machines);
            assert_eq!((choice.rejected.len(), choice.unknown.len()), (rejected, unknown), "{selection:?}");
        }
    }
}
