//! `skiff compose top`: the processes of the project's containers, in the columns of `ps -ef`.

use super::output::table;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use skiff_console::print::print_text;
use skiff_projects::containers::{self, built_in};
use skiff_projects::project::source::ProjectSource;
use skiff_routes::exec::{BuiltIn, Process};

const DAY_MS: u64 = 86_400_000;
/// The device numbers of `/dev/pts`. Source: the kernel's `devices.txt`.
const PTS_MAJOR: u64 = 136;

/// List the processes of the running containers
#[derive(clap::Args, Debug)]
pub struct TopArgs {
    /// Only these services
    pub services: Vec<String>,
}

pub async fn run(project: &ProjectSource, args: &TopArgs) -> anyhow::Result<()> {
    let objects = &project.connect_for(&args.services).await?;
    let running = containers::all_running(objects, &args.services).await?;
    let results = built_in::run_all::<Vec<Process>>(objects, &running, BuiltIn::Processes).await;
    let zone = TimeZone::system();

    let mut rows = Vec::new();
    let mut errors = Vec::new();
    for (at, (container, result)) in running.iter().zip(results).enumerate() {
        let index = running[..=at].iter().filter(|other| other.service == container.service).count();
        match result {
            Ok(found) => {
                rows.extend(found.iter().flatten().map(|process| row(&container.service, index, process, &zone)))
            }
            Err(error) => errors.push(error),
        }
    }

    if !rows.is_empty() {
        let header = ["SERVICE", "#", "UID", "PID", "PPID", "C", "STIME", "TTY", "TIME", "CMD"];
        print_text(&table(header, rows.into_iter()))?;
    }
    built_in::ensure_none(&errors)
}

fn row(service: &str, index: usize, process: &Process, zone: &TimeZone) -> [String; 10] {
    let started = Timestamp::from_millisecond(process.started_ms.try_into().unwrap_or_default()).unwrap_or_default();
    let start_format = if process.age_ms < DAY_MS { "%H:%M" } else { "%b%d" };
    let seconds = process.cpu_ms / 1000;
    let is_pts = process.terminal >> 8 == PTS_MAJOR;

    [
        service.into(),
        index.to_string(),
        if process.uid == 0 { "root".into() } else { process.uid.to_string() },
        process.pid.to_string(),
        process.parent_pid.to_string(),
        (process.cpu_ms.saturating_mul(100) / process.age_ms.max(1)).min(99).to_string(),
        started.to_zoned(zone.clone()).strftime(start_format).to_string(),
        if is_pts { format!("pts/{}", process.terminal & 0xff) } else { "?".into() },
        format!("{:02}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60),
        process.command.clone(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_reads_like_ps() {
        let new = Process { pid: 7, parent_pid: 5, cpu_ms: 61_000, age_ms: 122_000, ..Process::default() };
        let old = Process { uid: 33, terminal: PTS_MAJOR << 8 | 2, age_ms: DAY_MS, ..Process::default() };

        assert_eq!(row("web", 1, &new, &TimeZone::UTC).join(" "), "web 1 root 7 5 50 00:00 ? 00:01:01 ");
        assert_eq!(row("web", 2, &old, &TimeZone::UTC).join(" "), "web 2 33 0 0 0 Jan01 pts/2 00:00:00 ");
    }
}
