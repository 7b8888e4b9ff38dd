//! `skiff compose logs`: the logs of all pods of a project, with a prefix on each line.

use super::objects::{Objects, service};
use crate::commands::shared::{LineReader, encode, flag, print_bytes, query};
use anyhow::ensure;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use skiff_compose::dns_label;
use skiff_json::Value;
use skiff_types::meta;
use std::collections::BTreeSet;
use std::time::Duration;

/// How often `--follow` looks for new containers.
const RESCAN_INTERVAL: Duration = Duration::from_secs(1);

/// Print the logs of the project's pods
#[derive(clap::Args, Debug)]
pub struct LogsArgs {
    /// Only these services
    services: Vec<String>,
    /// Stream new lines, also of pods that start later
    #[arg(short, long)]
    follow: bool,
    /// Number of lines to show from the end of each log
    #[arg(long, default_value = "all")]
    tail: String,
    /// Include a timestamp on each line
    #[arg(short, long)]
    timestamps: bool,
    /// Do not start lines with the pod's name
    #[arg(long)]
    no_log_prefix: bool,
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
        let mut pods = objects.list(&["Pod"]).await?;
        pods.retain(|pod| args.services.is_empty() || args.services.iter().any(|name| dns_label(name) == service(pod)));
        ensure!(
            !is_first || !pods.is_empty(),
            "no such pods in the project {}; see `skiff compose ps`",
            objects.project
        );
        for pod in pods {
            let Some(container) = pod["status"]["containerStatuses"][0]["containerID"].as_str() else { continue };
            if seen.insert((meta::name(&pod).to_owned(), container.to_owned())) {
                let tail = if is_first && args.tail != "all" { &args.tail } else { "" };
                match args.follow {
                    true => streams.push(copy(objects, args, pod, tail)),
                    false => copy(objects, args, pod, tail).await?,
                }
            }
        }
        if !args.follow {
            return Ok(());
        }
        is_first = false;
    }
}

/// Fails only if the output is closed. A pod whose log is unavailable gets a warning.
async fn copy(objects: &Objects, args: &LogsArgs, pod: Value, tail: &str) -> anyhow::Result<()> {
    let name = meta::name(&pod);
    let prefix = if args.no_log_prefix { String::new() } else { format!("{name} | ") };
    let pairs = [("follow", flag(args.follow)), ("timestamps", flag(args.timestamps)), ("tailLines", tail)];
    let path = format!("{}/{}/log{}", objects.collection("Pod"), encode(name), query(&pairs));
    let error = match objects.api.stream(&path, "*/*").await.map(LineReader::new) {
        Err(error) => error,
        Ok(mut lines) => loop {
            match lines.next().await {
                Ok(Some(line)) => print_bytes(&[prefix.as_bytes(), &line, b"\n"].concat())?,
                Ok(None) => return Ok(()),
                Err(error) => break error,
            }
        },
    };
    eprintln!("warning: {name}: {error:#}");
    Ok(())
}
