//! `skiff rebalance`: moves pods that share a node with another replica, and pods of full nodes, one at a time and
//! within PodDisruptionBudgets.
//!
//! Rebalancing is never automatic: the scheduler places a pod once, so existing pods do not move to a new node.

use skiff_console::print::print_text;
use skiff_operations::connection::ClusterArgs;
use skiff_operations::rebalance::{execute, plan};
use skiff_operations::whatif::WhatIf;
use std::process::ExitCode;

/// Spread replicas over the nodes, and move pods from full nodes to emptier ones; each replacement starts first
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Only print the planned moves
    #[arg(long)]
    dry_run: bool,
    /// Minimum load difference between the nodes, in percent of node capacity
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(i64).range(1..=100))]
    margin: i64,
    /// Maximum number of pods to move
    #[arg(long, default_value_t = 10)]
    max: usize,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let api = options.cluster.api()?;
    let cluster = WhatIf::load_with_workloads(&api).await?;
    let moves = plan(&mut cluster.fork(), options.margin * 10, options.max)?;
    if moves.is_empty() {
        print_text("No pod would be much better off on another node.\n")?;
    }

    for planned_move in &moves {
        let (before, after) = planned_move.loads;
        let percent = |load: i64| format!("{}.{} %", load / 10, load % 10);
        let verb = if options.dry_run { "would move" } else { "moves" };
        print_text(&format!(
            "{} {verb} from {} ({} taken) to {} ({} with it)\n",
            planned_move.pod,
            planned_move.from,
            percent(before),
            planned_move.to,
            percent(after)
        ))?;
        if let Some(pod) = cluster.view.pods.get(&planned_move.pod).filter(|_| !options.dry_run) {
            execute(&api, &cluster.view, pod).await?;
        }
    }
    Ok(ExitCode::SUCCESS)
}
