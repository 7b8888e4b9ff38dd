//! `skiff drain`: empties a node.

use skiff_console::progress::ProgressArgs;
use skiff_operations::connection::KubeconfigArgs;
use skiff_operations::drain;
use skiff_operations::maintenance::Session;
use skiff_routes::operations::{DrainRequest, Request};
use std::process::ExitCode;

/// Cordon a node, move its pods away except those of DaemonSets, and wait until their replacements serve
#[derive(clap::Args, Debug)]
pub struct Options {
    /// The node to empty
    node: String,
    /// Also move its local-path volumes to other nodes, one after another
    #[arg(long)]
    move_volumes: bool,
    /// Only print what would move, with sizes and the expected downtime
    #[arg(long)]
    dry_run: bool,
    /// Also evict pods that have emptyDir or ephemeral volumes, whose data is lost
    #[arg(long)]
    delete_emptydir_data: bool,
    /// Fail instead of leaving a workload without a pod that serves, even briefly
    #[arg(long)]
    no_downtime: bool,
    /// Delete the pods that would hold the drain up, with their data outside persistent volumes
    #[arg(long, conflicts_with = "no_downtime")]
    force: bool,
    #[command(flatten)]
    progress: ProgressArgs,
    #[command(flatten)]
    cluster: KubeconfigArgs,
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let Options { node, move_volumes, dry_run, delete_emptydir_data, no_downtime, force, progress, cluster } = options;
    let api = cluster.api()?;

    let request = Request::Drain(DrainRequest {
        node,
        move_volumes,
        moves: Vec::new(),
        delete_emptydir_data,
        no_downtime,
        force,
    });
    let session = Session::new(&api, progress);
    session.until_interrupted(drain::run(&session, request, dry_run)).await?;
    Ok(ExitCode::SUCCESS)
}
