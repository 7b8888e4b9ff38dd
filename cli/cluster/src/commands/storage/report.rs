//! The text of `skiff storage status`.

use skiff_base::escape::Escape as _;
use skiff_console::table::{Column, Table};
use skiff_health::{Problem, Report};
use skiff_operations::health;
use skiff_storage::status::{Health, MachineState, MachineStatus, Status, size};

pub fn text(status: &Status) -> String {
    let mut lines = vec![format!("{:?}: {}", status.health, status.summary)];
    lines.extend(status.activity.iter().map(|activity| format!("In progress: {activity}")));

    if !status.machines.is_empty() {
        if !matches!(status.health, Health::Starting | Health::Unavailable) {
            let free = size(status.capacity_bytes.saturating_sub(status.reserved_bytes));
            lines.push(format!(
                "Space: {free} of {} is free for new volumes and snapshots",
                size(status.capacity_bytes)
            ));
        }
        lines.extend([format!("Image: {}", status.image), String::new()]);

        let rows = status.machines.iter().map(|machine| cells(machine, status.is_unobserved));
        let columns = [Column::Fit, Column::Fixed(7), Column::Fixed(7), Column::Fixed(10), Column::Fixed(10)];
        lines.extend(
            Table::new(["NODE", "STATE", "MONITOR", "USED", "SIZE", "DISK"]).columns(columns).rows(rows).lines(),
        );
    }

    lines.extend(status.problems.iter().map(|problem| format!("problem: {problem}")));
    lines.extend(status.notes.iter().map(|note| format!("note: {note}")));
    // Text from a node must not control the terminal.
    lines.iter().map(|line| line.one_line() + "\n").collect()
}

/// The problems of the storage machines, which are the usual causes of the storage's own.
pub fn machine_problems(status: &Status, report: &anyhow::Result<Report>) -> String {
    let is_of_storage = |problem: &Problem| {
        problem.subject.is_machine() && status.machines.iter().any(|machine| machine.node == problem.subject.name)
    };
    let lines = match report {
        Ok(report) => health::problem_lines(report, is_of_storage),
        Err(_) if status.machines.is_empty() => Vec::new(),
        Err(error) => vec![format!("Unknown: cannot read the machines' problems: {error:#}").one_line()],
    };
    lines.iter().map(|line| format!("{line}\n")).collect()
}

fn cells(machine: &MachineStatus, is_unobserved: bool) -> [String; 6] {
    let up = if is_unobserved { "Unknown" } else { "Up" };
    [
        machine.node.clone(),
        if machine.state == MachineState::Up { up.into() } else { format!("{:?}", machine.state) },
        machine.monitor.map_or("-", |is_up| if is_up { up } else { "Down" }).into(),
        if machine.used_bytes == 0 { "-".into() } else { size(machine.used_bytes) },
        size(machine.size_bytes),
        machine.disk.clone().unwrap_or("file".into()),
    ]
}
