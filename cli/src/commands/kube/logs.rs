//! `skiff logs`: prints or follows a container's log.

use super::names;
use crate::commands::shared::{ClusterArgs, encode, flag, print_bytes, query};
use anyhow::Context as _;
use http_body_util::BodyExt as _;
use std::process::ExitCode;

/// Print the logs of a container
#[derive(clap::Args, Debug)]
pub struct Options {
    /// POD, or TYPE/NAME for one of its pods
    pod: String,
    /// Container name [default: the only or the annotated default container]
    #[arg(short, long, default_value = "")]
    container: String,
    /// Stream new log lines
    #[arg(short, long)]
    follow: bool,
    /// Number of lines to show from the end of the log; -1 for all
    #[arg(long, allow_negative_numbers = true, default_value_t = -1)]
    tail: i64,
    /// Print the logs of the previous container instance
    #[arg(short, long)]
    previous: bool,
    /// Include a timestamp on each line
    #[arg(long)]
    timestamps: bool,
    /// Show only logs newer than a duration, such as 30s, 5m or 2h
    #[arg(long)]
    since: Option<String>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Parses `90s`, `5m`, `2h` or a plain number into seconds.
fn seconds(text: &str) -> anyhow::Result<u64> {
    let seconds = skiff_types::duration::parse_or_seconds(text).context("--since")?.as_secs();
    anyhow::ensure!(seconds > 0, "--since {text:?} is out of range");
    Ok(seconds)
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let since = options.since.as_deref().map(seconds).transpose()?.map(|s| s.to_string()).unwrap_or_default();
    let api = options.cluster.api()?;
    let pod = names::pod(&api, &options.pod).await?;
    let tail = if options.tail < 0 { String::new() } else { options.tail.to_string() };
    let pairs = [
        ("container", options.container.as_str()),
        ("follow", flag(options.follow)),
        ("previous", flag(options.previous)),
        ("timestamps", flag(options.timestamps)),
        ("tailLines", &tail),
        ("sinceSeconds", &since),
    ];
    let path = format!("/api/v1/namespaces/{}/pods/{}/log{}", encode(&api.namespace), encode(&pod), query(&pairs));
    let mut body = api.stream(&path, "*/*").await?;
    while let Some(frame) = body.frame().await {
        if let Ok(data) = frame.context("the connection to the server was lost")?.into_data() {
            print_bytes(&data)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times() {
        let check = |text: &str, expect: Option<u64>| assert_eq!(seconds(text).ok(), expect, "{text}");
        check("30s", Some(30));
        check("5m", Some(300));
        check("2h", Some(7200));
        check("7", Some(7));
        for bad in ["", "x", "-1s", "0", "99999999999999999999h"] {
            check(bad, None);
        }
    }
}
