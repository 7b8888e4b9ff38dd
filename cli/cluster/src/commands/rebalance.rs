//! `skiff rebalance`: moves pods that share a node with another replica, and pods of full nodes, one at a time and
//! within PodDisruptionBudgets.
//!
//! Rebalancing is never automatic: the scheduler places a pod once, so existing pods do not move to a new node.

use skiff_console::progress::ProgressArgs;
use skiff_operations::connection::ClusterArgs;
use skiff_operations::maintenance::Session;
use skiff_routes::operations::Request;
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
    progress: ProgressArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let api = options.cluster.api()?;
    let request = Request::Rebalance { margin: options.margin * 10, max: options.max };

    let session = Session::new(&api, options.progress);
    session.until_interrupted(session.move_pods(&request, options.dry_run, "")).await?;
    Ok(ExitCode::SUCCESS)
}
