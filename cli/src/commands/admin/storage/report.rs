//! The text of `skiff storage status`.

use skiff_daemon::escape::Escape as _;
use skiff_storage::status::{Health, MachineStatus, Status, size};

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

        let width = status.machines.iter().map(|machine| machine.node.len()).fold(4, usize::max);
        let header = ["NODE", "STATE", "MONITOR", "USED", "SIZE", "DISK"].map(String::from);
        for [node, state, monitor, used, size, disk] in [header].into_iter().chain(status.machines.iter().map(cells)) {
            lines.push(format!("{node:width$}   {state:7}   {monitor:7}   {used:10}   {size:10}   {disk}"));
        }
    }

    lines.extend(status.problems.iter().map(|problem| format!("problem: {problem}")));
    // Text from a node must not control the terminal.
    lines.iter().map(|line| line.one_line() + "\n").collect()
}

fn cells(machine: &MachineStatus) -> [String; 6] {
    [
        machine.node.clone(),
        format!("{:?}", machine.state),
        machine.monitor.map_or("-", |is_up| if is_up { "Up" } else { "Down" }).into(),
        if machine.used_bytes == 0 { "-".into() } else { size(machine.used_bytes) },
        size(machine.size_bytes),
        machine.disk.clone().unwrap_or("file".into()),
    ]
}
