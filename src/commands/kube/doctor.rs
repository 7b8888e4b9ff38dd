//! `skiff doctor`: asks every node to try its ways to all others and to look at itself, and says what fails, likely why, and what to do.

use super::output::say;
use super::target::Cluster;
use crate::agent::checkup::Checkup;
use crate::client::Api;
use anyhow::Context as _;
use futures_util::StreamExt as _;
use skiff_api::meta;
use std::process::ExitCode;
use std::time::Duration;

const AT_ONCE: usize = 16;
const ANSWER_WITHIN: Duration = Duration::from_secs(60);
/// More than an answer takes on its way, and less than tokens and certificates bear.
const CLOCKS_APART_MAX_MS: i64 = 5000;

/// Try the network between all nodes, their clocks, DNS, control groups and disks; the exit code is 1 if something is wrong
#[derive(clap::Args, Debug)]
pub struct Options {
    #[command(flatten)]
    cluster: Cluster,
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let api = options.cluster.api()?;
    let nodes = api.get("/api/v1/nodes").await?;
    let nodes = nodes["items"].as_array().map(Vec::as_slice).unwrap_or_default();
    let asked: Vec<_> = nodes.iter().map(|node| ask(&api, meta::name(node))).collect();
    let mut answers = futures_util::stream::iter(asked).buffered(AT_ONCE);
    let (mut ways, mut faults) = (0, 0);
    while let Some((tried, found)) = answers.next().await {
        (ways, faults) = (ways + tried, faults + found.len());
        found.iter().try_for_each(|line| say(&format!("{line}\n")))?;
    }
    let verdict = if faults == 0 { "nothing is wrong".into() } else { format!("faults: {faults}") };
    say(&format!(
        "{} nodes, {ways} ways between them tried with ICMP, TCP, UDP and large packets; {verdict}\n",
        nodes.len()
    ))?;
    Ok(if faults == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// How many ways a node tried, and what is wrong.
async fn ask(api: &Api, node: &str) -> (usize, Vec<String>) {
    let answer = tokio::time::timeout(ANSWER_WITHIN, api.get(&format!("/api/v1/nodes/{node}/proxy/checkup"))).await;
    match answer.context("no answer within a minute").and_then(|answer| Ok(serde_json::from_value::<Checkup>(answer?)?))
    {
        Ok(checkup) => (checkup.passages.len(), lines(node, &checkup, jiff::Timestamp::now().as_millisecond())),
        Err(error) => (
            0,
            vec![format!("{node}: it could not be asked ({error:#}): see whether its agent runs and reaches a server")],
        ),
    }
}

fn lines(node: &str, checkup: &Checkup, now_ms: i64) -> Vec<String> {
    let apart_ms = checkup.now_ms.saturating_sub(now_ms).saturating_abs();
    let clock = format!(
        "its clock and this machine's are {} s apart, so that tokens and certificates may be refused: run NTP on both",
        apart_ms / 1000
    );
    let own = checkup
        .faults
        .iter()
        .chain((apart_ms > CLOCKS_APART_MAX_MS).then_some(&clock))
        .map(|fault| format!("{node}: {fault}"));
    let ways = checkup
        .passages
        .iter()
        .filter_map(|way| Some(format!("{node} -> {} ({}): {}", way.node, way.pods, way.fault.as_ref()?)));
    // A node's words do not steer the terminal.
    own.chain(ways).map(|line| line.replace(char::is_control, " ")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_are_compared() {
        let said = |now_ms| lines("n", &Checkup { now_ms, ..Checkup::default() }, 100_000).concat();
        assert_eq!(said(98_000), "");
        assert!(
            said(10_000).contains("90 s apart") && said(107_000).contains("7 s apart") && !said(i64::MIN).is_empty()
        );
    }
}
