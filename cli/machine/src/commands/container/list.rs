//! `skiff container ps`: a table with the applicable columns of `docker ps`, or JSON.

use crate::containers::host::{CREATED_MS, IMAGE, LocalContainer, PORTS};
use skiff_console::table::Table;
use skiff_console::units::coarse_duration;
use skiff_json::{Value, json};
use skiff_runtime::{ContainerState, Phase};

/// Maximum number of characters of a command to display.
const COMMAND_MAX: usize = 20;

fn status(state: Option<&ContainerState>, now_ms: u64) -> String {
    match state {
        None => "Dead".into(),
        Some(state) if state.phase == Phase::Exited => {
            format!("Exited ({}) {} ago", state.exit_code, coarse_duration(now_ms.saturating_sub(state.finished_ms)))
        }
        Some(state) => format!("Up {}", coarse_duration(now_ms.saturating_sub(state.started_ms))),
    }
}

fn command(args: &[String]) -> String {
    let joined = args.join(" ").replace('\n', " ");
    if joined.chars().count() > COMMAND_MAX {
        format!("\"{}…\"", joined.chars().take(COMMAND_MAX - 1).collect::<String>())
    } else {
        format!("\"{joined}\"")
    }
}

pub fn table(containers: &[&LocalContainer], now_ms: u64) -> String {
    let rows = containers.iter().map(|container| {
        let created = container.label(CREATED_MS).parse().unwrap_or(now_ms);
        [
            container.name().to_owned(),
            container.label(IMAGE).to_owned(),
            command(container.spec.as_ref().map_or(&[][..], |spec| spec.args.as_slice())),
            format!("{} ago", coarse_duration(now_ms.saturating_sub(created))),
            status(container.state().as_ref(), now_ms),
            container.label(PORTS).to_owned(),
        ]
    });
    Table::new(["NAME", "IMAGE", "COMMAND", "CREATED", "STATUS", "PORTS"]).rows(rows).trimmed().lines().join("\n")
}

pub fn json(containers: &[&LocalContainer]) -> Vec<Value> {
    let entry = |container: &&LocalContainer| {
        let exit_code = container.state().filter(|state| state.phase == Phase::Exited).map(|state| state.exit_code);
        let state = if container.is_running() { "running" } else { exit_code.map_or("dead", |_| "exited") };
        let created =
            container.label(CREATED_MS).parse().ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
        let ports: Vec<_> = container.label(PORTS).split_terminator(", ").collect();
        json!({"name": container.name(), "image": container.label(IMAGE), "command": container.spec.as_ref().map(|spec| &spec.args),
            "created": created.map(|time| time.to_string()), "state": state, "exitCode": exit_code, "ports": ports,
            "labels": container.spec.as_ref().map(|spec| &spec.labels)})
    };
    containers.iter().map(entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_list_columns() {
        for (ms, expected) in [
            (0, "0 seconds"),
            (1_000, "1 second"),
            (119_000, "1 minute"),
            (7_200_000, "2 hours"),
            (200_000_000, "2 days"),
        ] {
            assert_eq!(coarse_duration(ms), expected);
        }

        assert_eq!(command(&["sh".into(), "-c".into(), "sleep 1000; echo x".into()]), "\"sh -c sleep 1000; e…\"");
        let mut state = ContainerState {
            id: "c".into(),
            phase: Phase::Running,
            pid: 1,
            exit_code: 0,
            signal: 0,
            oom_killed: false,
            error: String::new(),
            started_ms: 1_000,
            finished_ms: 0,
        };
        assert_eq!(status(Some(&state), 4_000), "Up 3 seconds");

        (state.phase, state.exit_code, state.finished_ms) = (Phase::Exited, 3, 61_000);
        assert_eq!(status(Some(&state), 121_000), "Exited (3) 1 minute ago");
        assert_eq!(status(None, 0), "Dead");
    }
}
