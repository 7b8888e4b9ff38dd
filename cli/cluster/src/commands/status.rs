//! `skiff status`: the cluster's problems and sites, with the state of the local cluster or of this machine.

use crate::machine::{LocalCluster, LocalStatus, Machine};
use anyhow::Context as _;
use skiff_client::LOCAL_CLUSTER_DIR;
use skiff_health::Kind;
use skiff_operations::connection::ClusterArgs;
use skiff_operations::health::{self, FailOnArgs, Part};
use skiff_operations::timeout::in_time;
use std::path::PathBuf;
use std::process::ExitCode;

/// Show the cluster's problems and sites, and the local cluster or this machine's server or agent if there is one
#[derive(clap::Args, Debug)]
pub struct StatusArgs {
    /// Folder of the local cluster [default: /var/lib/skiff/local]
    #[arg(long, conflicts_with_all = CONNECTION)]
    dir: Option<PathBuf>,
    /// Restart a server or agent of the local cluster
    #[arg(long, value_name = "NAME", conflicts_with_all = CONNECTION)]
    restart: Option<String>,
    /// Show the server or agent with this data directory [default: that of the installed service]
    #[arg(long, value_name = "DIR", conflicts_with_all = ["dir", "restart", "kubeconfig", "context", "namespace"])]
    data_dir: Option<PathBuf>,
    /// Output format
    #[arg(short, long, value_parser = ["json"], conflicts_with = "restart")]
    output: Option<String>,
    #[command(flatten)]
    fail_on: FailOnArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

const CONNECTION: [&str; 3] = ["kubeconfig", "context", "namespace"];

fn exit_code(has_failed: bool) -> ExitCode {
    if has_failed { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

pub async fn run(args: StatusArgs, machine: &dyn Machine) -> anyhow::Result<ExitCode> {
    if args.cluster.has_flags() || args.cluster.namespace.is_some() {
        return print_cluster_status(&args, args.cluster.api()?).await;
    }

    let local = machine.local_cluster(args.dir.as_deref().unwrap_or(LOCAL_CLUSTER_DIR.as_ref()));
    let is_local_requested = args.dir.is_some() || args.restart.is_some();
    if args.data_dir.is_none() && (local.is_ok() || is_local_requested) {
        return print_local_status(&args, local?).await;
    }

    match (machine.service_status(args.data_dir.as_deref()).await, &args.data_dir) {
        (Ok(Some(status)), _) => Ok(print(&args, &status)),
        (Ok(None), Some(dir)) => anyhow::bail!("{} has no data of a server or an agent", dir.display()),
        (Err(error), Some(_)) => Err(error),
        (Ok(None), None) => match args.cluster.api() {
            Ok(api) => print_cluster_status(&args, api).await,
            Err(error) if args.cluster.is_named() => Err(error),
            Err(_) => {
                print_local_status(&args, local.context("there is no kubeconfig, and this machine is in no cluster")?)
                    .await
            }
        },
        // Only root can read the machine's files.
        (Err(error), None) if nix::unistd::geteuid().is_root() => Err(error),
        (Err(error), None) => print_cluster_status(&args, args.cluster.api().map_err(|_| error)?).await,
    }
}

async fn print_local_status(args: &StatusArgs, cluster: Box<dyn LocalCluster>) -> anyhow::Result<ExitCode> {
    if let Some(name) = &args.restart {
        outln!("restarted {name} (pid {} in the cluster)", cluster.restart(name)?);
        return Ok(ExitCode::SUCCESS);
    }

    Ok(print(args, &cluster.status().await?))
}

fn print(args: &StatusArgs, status: &LocalStatus) -> ExitCode {
    outln!("{}", if args.output.is_some() { &status.json } else { &status.text });
    exit_code(status.has_failed || args.fail_on.is_met(status.health.as_ref()))
}

async fn print_cluster_status(args: &StatusArgs, api: skiff_client::Api) -> anyhow::Result<ExitCode> {
    let part = args.cluster.namespace.as_deref().map_or(Part::All, Part::Namespace);
    let report = health::read(&api, part).await;
    let report = report.with_context(|| format!("the state of the cluster at {} is unknown", api.host()))?;
    if let Some(namespace) =
        args.cluster.namespace.as_deref().filter(|name| !name.is_empty() && report.problems.is_empty())
    {
        ensure_namespace_exists(&api, namespace).await?;
    }

    let has_failed =
        report.problems.iter().any(|problem| problem.kind == Kind::QuorumLost) || args.fail_on.is_met(Some(&report));

    match args.output {
        Some(_) => outln!("{}", skiff_json::to_string_pretty(&skiff_json::json!({"health": report}))?),
        None => outln!("{}", health::screen(&Ok(report), &[], false)),
    }
    Ok(exit_code(has_failed))
}

/// A misspelled namespace has no problems, which must not read as good news. Not every user may read namespaces.
async fn ensure_namespace_exists(api: &skiff_client::Api, name: &str) -> anyhow::Result<()> {
    match in_time(api.dynamic("v1", "namespaces", "").get_opt(name)).await {
        Ok(Some(_)) => {}
        Ok(None) => anyhow::bail!("the namespace {name:?} does not exist; `skiff get namespaces` lists them"),
        Err(error) => tracing::debug!("cannot read the namespace {name}: {error:#}"),
    }
    Ok(())
}
