//! `skiff compose logs`: the merged logs of a project's present and replaced pods, with a prefix on each line.

use super::containers::Container;
use super::objects::{Objects, service};
use anyhow::{Context as _, ensure};
use jiff::Timestamp;
use skiff_compose::{ONE_OFF_LABEL, PROJECT_LABEL, SERVICE_LABEL, dns_label};
use skiff_console::print::print_bytes;
use skiff_json::Value;
use skiff_logs::{Follow, Query, Source};
use skiff_operations::lines::LineReader;
use skiff_operations::logs::{Format, TailScope, print_current, print_merged};
use skiff_types::meta;
use std::io::IsTerminal as _;

/// Print the logs of the project's pods, with their earlier runs and replaced pods, in the order of time
#[derive(clap::Args, Debug, Default)]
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

impl LogsArgs {
    /// Follows what runs now or later.
    pub fn follow_all() -> LogsArgs {
        LogsArgs { follow: true, current: true, tail: "all".into(), ..LogsArgs::default() }
    }

    fn prefix(&self, pod: &Source, container: &str) -> String {
        match pod.labels.get(SERVICE_LABEL) {
            _ if self.no_log_prefix => String::new(),
            Some(service) if service == container => format!("{} | ", pod.name),
            _ => format!("{}/{container} | ", pod.name),
        }
    }
}

/// Whether a pod is gone or terminating, and its service has another one among `pods`.
fn is_replaced(pod: &Source, pods: &[Value]) -> bool {
    let siblings =
        || pods.iter().filter(|other| pod.labels.get(SERVICE_LABEL).is_some_and(|name| name == service(other)));
    let is_terminating = siblings().any(|other| meta::uid(other) == pod.uid && meta::is_being_deleted(other));

    (pod.is_gone || is_terminating) && siblings().any(|other| !meta::is_being_deleted(other))
}

pub async fn run(objects: &Objects, args: &LogsArgs) -> anyhow::Result<()> {
    let tail_lines = (args.tail != "all").then(|| args.tail.parse()).transpose();
    let query = Query {
        label_selector: format!("{PROJECT_LABEL}={}", objects.project),
        containers: args.services.iter().map(|name| dns_label(name)).collect::<Vec<_>>().join(","),
        since_time: args.since,
        tail_lines: tail_lines.ok().context("--tail takes a number or `all`")?,
        follow: if args.follow { Follow::Always } else { Follow::No },
        ..Query::default()
    };

    // A script that waits for a line must not find that of the pod before.
    let shows_replaced = args.all || args.current || args.since.is_some() || std::io::stdout().is_terminal();
    let successors = if shows_replaced { Vec::new() } else { objects.list(&["Pod"]).await? };
    let format = Format {
        prefix: &|pod, container| args.prefix(pod, container),
        // `run --rm` leaves nothing behind.
        is_shown: &|pod| !(pod.is_gone && pod.labels.contains_key(ONE_OFF_LABEL) || is_replaced(pod, &successors)),
        timestamps: args.timestamps,
        until: args.until,
        tail_scope: TailScope::Container,
        requires_pods: true,
    };

    let pods = if args.current {
        print_current(&objects.api, &query, &format, None).await?
    } else {
        print_merged(&objects.api, &query, &format).await?
    };
    ensure!(pods > 0, "no such pods in the project {}; see `skiff compose ps`", objects.project);
    Ok(())
}

/// Follows one container's log. Fails only if the output is closed; an unavailable log gets a warning.
pub async fn copy(objects: &Objects, container: &Container) -> anyhow::Result<()> {
    let path = container.path(objects, "log") + "&follow=true";
    let error = match objects.api.stream(&path, "*/*").await.map(LineReader::new) {
        Err(error) => error,
        Ok(mut lines) => loop {
            match lines.next().await {
                Ok(Some(line)) => print_bytes(&[&line[..], b"\n"].concat())?,
                Ok(None) => return Ok(()),
                Err(error) => break error,
            }
        },
    };

    eprintln!("warning: {}: {error:#}", meta::name(&container.pod));
    Ok(())
}
