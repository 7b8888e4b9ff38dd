//! `skiff compose down`: removes a project's services, and on request its volumes.

use super::objects::{CLAIM, Objects, PARTS, WORKLOADS};
use super::state::WaitArgs;
use skiff_types::meta;

/// Stop and remove the project's services; volumes are kept
#[derive(clap::Args, Debug)]
pub struct DownArgs {
    /// Also delete the project's volumes with their data
    #[arg(short, long)]
    volumes: bool,
    /// Accepted for compatibility; all services of the project are removed
    #[arg(long, hide = true)]
    remove_orphans: bool,
    #[command(flatten)]
    wait: WaitArgs,
}

pub async fn run(objects: &Objects, args: DownArgs) -> anyhow::Result<()> {
    // The NetworkPolicies protect the pods until they are gone.
    let (workloads, parts) = (objects.list(&WORKLOADS).await?, objects.list(&PARTS).await?);
    let claims = objects.list(&[CLAIM]).await?;
    args.wait.remove(objects, &workloads).await?;
    args.wait.remove(objects, &parts).await?;
    if args.volumes {
        args.wait.remove(objects, &claims).await?;
    } else if !claims.is_empty() {
        let names: Vec<_> = claims.iter().map(meta::name).collect();
        eprintln!("kept the volumes {}; -v deletes them", names.join(", "));
    }
    if workloads.is_empty() && parts.is_empty() && claims.is_empty() {
        eprintln!("the project {} has nothing in the namespace {}", objects.project, objects.api.namespace);
    }
    Ok(())
}
