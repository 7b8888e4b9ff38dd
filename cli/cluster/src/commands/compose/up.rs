//! `skiff compose up`: deploys the project as a release, and reports where its services are reachable.

use super::attached::AttachArgs;
use super::deployment::{ChangeArgs, DeployArgs, Deployment, Rollout};
use super::objects::Objects;
use super::project::{ConvertArgs, ProjectArgs};
use super::{ports, previous_nodes, ps};
use anyhow::ensure;
use skiff_compose::{dns_label, is_site};
use std::process::ExitCode;

/// Create or update the project's services, and wait until they are ready
#[derive(clap::Args, Debug)]
pub struct UpArgs {
    #[command(flatten)]
    convert: ConvertArgs,
    /// Return once the containers have started, ready or not, unless a service has a site
    #[arg(short, long)]
    detach: bool,
    /// Wait for all services, even with --detach
    #[arg(long)]
    wait: bool,
    /// Wait, and restore the previous services after a failure or Ctrl-C; no volume is deleted
    #[arg(long, conflicts_with_all = ["no_start", "renew_anon_volumes", "rebind", "AttachArgs"])]
    atomic: bool,
    #[command(flatten)]
    common: DeployArgs,
    #[command(flatten)]
    changes: ChangeArgs,
    #[command(flatten)]
    attach: AttachArgs,
}

impl UpArgs {
    fn rollout(&self, deployment: &Deployment<'_>) -> Rollout {
        if self.atomic {
            return Rollout::Atomic;
        }

        if let Some(name) = deployment.update_that_rolls_back() {
            if self.changes.can_be_undone() && !self.attach.is_set() && deployment.service_that_moves_data().is_none() {
                return Rollout::Atomic;
            }
            eprintln!(
                "warning: the failure_action of {name} has no effect, because this command cannot be undone; after a \
                 failure, run `skiff compose rollback`"
            );
        }

        let waits = !self.detach || self.wait || deployment.conversion.objects().any(is_site);
        if self.attach.is_set() || !waits { Rollout::UntilStarted } else { Rollout::UntilReady }
    }
}

pub async fn run(objects: &Objects, project: &ProjectArgs, args: UpArgs) -> anyhow::Result<ExitCode> {
    let deployment = Deployment::prepare(objects, project, &args.convert, &args.common, &args.changes, None).await?;
    if let Some(name) = &args.attach.exit_code_from {
        let is_started = deployment.conversion.images.iter().any(|image| image.service == dns_label(name));
        ensure!(is_started, "--exit-code-from: {name} is not among the services to start");
    }

    let workloads: Vec<_> = deployment.workloads().cloned().collect();
    let rollout = args.rollout(&deployment);
    let content = deployment.content();
    let sites = deployment.roll_out(content, rollout).await?;
    previous_nodes::clear(objects).await?;

    if args.attach.is_set() {
        objects.unlock().await;
        return args.attach.run(objects, &workloads, args.common.waiting).await;
    }

    let warn = async {
        ports::warn_of_taken_ports(objects).await?;
        super::sites::warn_of_conflicts(objects).await
    };
    let ((), warned) = tokio::join!(objects.unlock(), warn);
    warned?;

    ps::summarize(objects, &sites).await?;
    Ok(ExitCode::SUCCESS)
}
