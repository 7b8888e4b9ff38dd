//! `skiff recover`: continues a cluster from one server after a majority of the servers is lost.

use super::kube::ClusterArgs;
use crate::confirm::ConfirmArgs;
use crate::progress::ProgressArgs;
use anyhow::{Context as _, ensure};
use skiff_client::Api;
use skiff_json::Value;
use skiff_server::backup::{RECOVER, restored};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

const RESTART_TIMEOUT: Duration = Duration::from_secs(120);

/// Restore service after a majority of the servers is lost, by making this server the only one
#[derive(clap::Args, Debug)]
pub struct RecoverArgs {
    /// Data directory of the surviving server, which may be running or stopped
    #[arg(long, default_value = "/var/lib/skiff")]
    data_dir: PathBuf,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    progress: ProgressArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub async fn run(args: RecoverArgs) -> anyhow::Result<ExitCode> {
    let dir = args.data_dir.join("server");
    let has_data = skiff_store::has_data(&dir.join("store"));
    if has_data && skiff_store::reserve(&dir.join("store")).is_ok() {
        recover_stopped(&args)?;
    } else if has_data {
        recover_running(&args, &Api::from_kubeconfig(&dir.join("admin.kubeconfig"))?).await?;
    } else {
        ensure!(
            args.cluster.is_named(),
            "{} holds no server's data; run this as root on a surviving server, or use `skiff backup restore`",
            args.data_dir.display()
        );
        recover_running(&args, &args.cluster.api()?).await?;
    }
    tell!(
        "To add servers, run `skiff token create --server`. A former server must first have its server/ folder moved away."
    );
    Ok(ExitCode::SUCCESS)
}

fn confirm(args: &RecoverArgs, others: &[String]) -> anyhow::Result<()> {
    ensure!(!others.is_empty(), "this is the cluster's only server, so no quorum is lost; start it, and read its log");
    tell!("This makes one server the whole cluster, and keeps a copy of its store.");
    tell!("It drops {}. They must never start again with their data.", others.join(", "));
    tell!("Writes that only they have are lost.");
    args.confirm.ask()
}

fn recover_stopped(args: &RecoverArgs) -> anyhow::Result<()> {
    skiff_runtime::data_format::check(&args.data_dir.join("server"))?;
    let plan = skiff_store::recover(&args.data_dir.join("server/store"), None, false)?;
    tell!("The server is stopped, so it cannot be checked whether the others still have a quorum.");
    confirm(args, &plan.lost.into_iter().map(|member| member.name).collect::<Vec<_>>())?;
    let recovery = restored::recover(&args.data_dir)?;
    tell!("recovered; the old store is in {}. Start the server now", recovery.backup.display());
    Ok(())
}

async fn recover_running(args: &RecoverArgs, api: &Api) -> anyhow::Result<()> {
    let step = args.progress.step("checking that the quorum is lost");
    let (lost, members) = tokio::try_join!(api.get(RECOVER), api.members())?;
    drop(step);
    let others = members.iter().filter(|member| lost["server"] != member.name);
    confirm(args, &others.map(|member| format!("{} ({})", member.name, member.status)).collect::<Vec<_>>())?;
    let step = args.progress.step("waiting for the server to restart");
    api.post(RECOVER, &Value::Null).await?;
    let serving = async {
        while !api.members().await.is_ok_and(|members| members.len() == 1)
            || api.get("/api/v1/namespaces/default").await.is_err()
        {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::time::timeout(RESTART_TIMEOUT, serving).await.context("the server did not come back; read its log")?;
    drop(step);
    tell!("recovered; {} serves the cluster alone", lost["server"].as_str().unwrap_or_default());
    Ok(())
}
