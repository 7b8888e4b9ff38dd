//! `skiff compose logs`: the logs of all pods of a project, with a prefix on each line.

use super::containers::{self, Container};
use super::objects::{Objects, service};
use crate::commands::shared::{LineReader, encode, print_bytes};
use anyhow::ensure;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use jiff::Timestamp;
use skiff_types::meta;
use std::collections::BTreeSet;
use std::time::Duration;

/// How often `--follow` looks for new containers.
pub const RESCAN_INTERVAL: Duration = Duration::from_secs(1);

/// Print the logs of the project's pods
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
    pub fn follow_all() -> LogsArgs {
        LogsArgs { follow: true, tail: "all".into(), ..LogsArgs::default() }
    }

    /// The part of a line to print, or `None` if it is after `--until`.
    fn visible<'l>(&self, line: &'l [u8]) -> Option<&'l [u8]> {
        let Some((until, end)) = self.until.zip(line.iter().position(|byte| *byte == b' ')) else { return Some(line) };
        let is_late = String::from_utf8_lossy(&line[..end]).parse().is_ok_and(|time: Timestamp| time > until);
        (!is_late).then(|| if self.timestamps { line } else { &line[end + 1..] })
    }
}

pub async fn run(objects: &Objects, args: &LogsArgs) -> anyhow::Result<()> {
    ensure!(args.tail == "all" || args.tail.parse::<u32>().is_ok(), "--tail takes a number or `all`");
    let (mut seen, mut streams) = (BTreeSet::new(), FuturesUnordered::new());
    let (mut rescan, mut is_first) = (tokio::time::interval(RESCAN_INTERVAL), true);
    loop {
        tokio::select! {
            Some(result) = streams.next() => {
                let () = result?;
                continue;
            }
            _ = rescan.tick() => {}
        }
        let found = containers::list(objects, &args.services).await?;
        ensure!(
            !is_first || !found.is_empty(),
            "no such pods in the project {}; see `skiff compose ps`",
            objects.project
        );
        for container in found {
            if !container.status()["containerID"].as_str().is_some_and(|id| seen.insert(id.to_owned())) {
                continue;
            }

            let mut query = format!("&follow={}&timestamps={}", args.follow, args.timestamps || args.until.is_some());
            if is_first && args.tail != "all" {
                query += &format!("&tailLines={}", args.tail);
            }
            if let Some(since) = args.since {
                query += &format!("&sinceTime={}", encode(&meta::format_time(since)));
            }
            let prefix = match meta::name(&container.pod) {
                _ if args.no_log_prefix => String::new(),
                pod if service(&container.pod) == container.service => format!("{pod} | "),
                pod => format!("{pod}/{} | ", container.service),
            };

            let copying = copy(objects, container, query, prefix, Some(args));
            if args.follow { streams.push(copying) } else { copying.await? }
        }
        if !args.follow {
            return Ok(());
        }
        is_first = false;
    }
}

/// Fails only if the output is closed. A pod whose log is unavailable gets a warning.
pub async fn copy(
    objects: &Objects,
    container: Container,
    query: String,
    prefix: String,
    args: Option<&LogsArgs>,
) -> anyhow::Result<()> {
    let name = meta::name(&container.pod);
    let path = container.path(objects, "log") + &query;
    let error = match objects.api.stream(&path, "*/*").await.map(LineReader::new) {
        Err(error) => error,
        Ok(mut lines) => loop {
            match lines.next().await {
                Ok(Some(line)) => match args.map_or(Some(&line[..]), |args| args.visible(&line)) {
                    Some(text) => print_bytes(&[prefix.as_bytes(), text, b"\n"].concat())?,
                    None => return Ok(()),
                },
                Ok(None) => return Ok(()),
                Err(error) => break error,
            }
        },
    };
    eprintln!("warning: {name}: {error:#}");
    Ok(())
}
