//! `skiff compose logs`: the logs of a project's pods.

use anyhow::Context as _;
use jiff::Timestamp;
use skiff_projects::containers::logs::{self, LogOptions};
use skiff_projects::project::source::ProjectSource;
use std::io::IsTerminal as _;

/// Print the logs of the project's pods, with their earlier runs and replaced pods, in the order of time
#[derive(clap::Args, Debug)]
pub struct LogsArgs {
    /// Only these services
    services: Vec<String>,
    /// Stream new lines, also of pods that start later
    #[arg(short, long)]
    follow: bool,
    /// Number of lines to show from the end of each log
    #[arg(long, default_value = "all")]
    pub tail: String,
    /// Include a timestamp on each line
    #[arg(short, long)]
    timestamps: bool,
    /// Do not start lines with the pod's name
    #[arg(long)]
    no_log_prefix: bool,
    /// Only lines after this time, such as 2026-01-02T13:00:00Z, or 42m for that long ago
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<Timestamp>,
    /// Only lines before this time
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "follow")]
    until: Option<Timestamp>,
    /// Only the current run of each container, one after the other
    #[arg(long)]
    current: bool,
    /// Include replaced pods in a pipe too; a terminal and --since always do
    #[arg(long, conflicts_with = "current")]
    all: bool,
    /// Accepted for compatibility
    #[arg(long, hide = true)]
    no_color: bool,
}

fn parse_time(text: &str) -> Result<Timestamp, &'static str> {
    let local =
        || Some(text.parse::<jiff::civil::DateTime>().ok()?.to_zoned(jiff::tz::TimeZone::system()).ok()?.timestamp());
    let unix = || Timestamp::from_second(text.parse().ok()?).ok();
    let ago = || Timestamp::now().checked_sub(skiff_types::duration::parse_or_seconds(text).ok()?).ok();
    text.parse()
        .ok()
        .or_else(unix)
        .or_else(local)
        .or_else(ago)
        .ok_or("expected a time such as 2026-01-02T13:00:00Z, or a duration such as 42m")
}

pub async fn run(mut project: ProjectSource, mut args: LogsArgs) -> anyhow::Result<()> {
    // Docker's `-n` is `--tail`.
    if let Some(count) = project.namespace.take_if(|text| text.parse::<u32>().is_ok() && args.tail == "all") {
        args.tail = count;
    }

    let objects = project.connect()?;
    let LogsArgs { services, follow, tail, timestamps, no_log_prefix, since, until, current, all, .. } = args;
    let tail_lines =
        (tail != "all").then(|| tail.parse()).transpose().ok().context("--tail takes a number or `all`")?;

    // A script that waits for a line must not find that of the pod before.
    let hides_replaced = !all && !current && since.is_none() && !std::io::stdout().is_terminal();
    let options =
        LogOptions { services, follow, tail_lines, timestamps, no_log_prefix, since, until, current, hides_replaced };
    logs::print(&objects, &options).await
}
