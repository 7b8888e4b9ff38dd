//! `skiff status`: the state of the local cluster, or of this machine's server or agent.

mod local;
mod machine;

use crate::commands::cluster::LocalCluster;
use crate::commands::default_dir;
use std::path::PathBuf;
use std::process::ExitCode;

/// Show the local cluster if one is running, or else this machine's server or agent
#[derive(clap::Args, Debug)]
pub struct StatusArgs {
    /// Folder of the local cluster [default: /var/lib/skiff/local]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Restart a server or agent of the local cluster
    #[arg(long, value_name = "NAME")]
    restart: Option<String>,
    /// Show the server or agent with this data directory [default: that of the installed service]
    #[arg(long, value_name = "DIR", conflicts_with_all = ["dir", "restart"])]
    data_dir: Option<PathBuf>,
    /// Output format
    #[arg(short, long, value_parser = ["json"], conflicts_with = "restart")]
    output: Option<String>,
}

pub async fn status(args: StatusArgs) -> anyhow::Result<ExitCode> {
    let is_json = args.output.is_some();
    let local = LocalCluster::open(&args.dir.clone().unwrap_or_else(default_dir));
    if args.data_dir.is_some() || local.is_err() && args.dir.is_none() && args.restart.is_none() {
        if let Some(status) = machine::read(args.data_dir.as_deref()).await? {
            tell!("{}", if is_json { skiff_json::to_string_pretty(&status)? } else { status.text() });
            return Ok(if status.problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE });
        }
        if let Some(dir) = &args.data_dir {
            anyhow::bail!("{} has no data of a server or an agent", dir.display());
        }
    }
    let cluster = local?;
    if let Some(name) = &args.restart {
        tell!("restarted {name} (pid {} in the cluster)", cluster.host.restart(name)?);
        return Ok(ExitCode::SUCCESS);
    }
    let status = local::read(&cluster).await?;
    tell!("{}", if is_json { skiff_json::to_string_pretty(&status)? } else { status.text() });
    Ok(if status.failing_tasks.iter().any(|task| task.persistent) { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}
