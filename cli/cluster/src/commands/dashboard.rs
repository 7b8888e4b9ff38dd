//! `skiff dashboard`: serves the web dashboard on this machine, with the user's own credentials.

use crate::dashboard::{ServeArgs, start};
use axum::Router;
use skiff_operations::connection::ClusterArgs;
use std::process::ExitCode;

/// Show the cluster live in a browser
#[derive(clap::Args, Debug)]
pub struct DashboardArgs {
    #[command(flatten)]
    serve: ServeArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub async fn run(args: DashboardArgs) -> anyhow::Result<ExitCode> {
    let dashboard = start(args.cluster.api()?, &args.serve, Router::new()).await?;
    eprintln!("The link works once. Press Ctrl-C to stop.");
    // Ctrl-C ends the process, even while an exec plugin waits for a login.
    dashboard.renew_credentials(move || args.cluster.api()).await;
    Ok(ExitCode::SUCCESS)
}
