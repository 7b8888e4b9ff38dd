//! `skiff compose`: runs a Compose project on the cluster. `skiff_compose` does the conversion.

mod attached;
mod author;
mod built_in;
mod captured;
mod claims;
mod config;
mod containers;
mod cp;
mod deployment;
mod down;
mod earlier;
mod exec;
mod fill;
mod helper;
mod image_list;
mod images;
mod in_place;
mod joins;
mod kill;
mod lifecycle;
pub(super) mod lineage;
mod lock;
mod logs;
mod ls;
mod objects;
mod plan;
mod port;
mod ports;
mod previous_nodes;
mod project;
mod ps;
mod record;
mod refresh;
mod releases;
mod removal;
mod rm;
mod rollback;
mod run;
mod sites;
mod stale;
mod state;
mod stats;
mod survey;
mod top;
mod up;
mod update;
mod writers;

use project::{ConvertArgs, ProjectArgs};
use std::process::ExitCode;

/// Run a Compose file on the cluster, in a namespace named after the project
#[derive(clap::Args, Debug)]
#[command(mut_arg("kubeconfig", |arg| arg.global(true)), mut_arg("context", |arg| arg.global(true)))]
pub struct ComposeArgs {
    #[command(flatten)]
    project: ProjectArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    Up(up::UpArgs),
    Down(down::DownArgs),
    History(releases::list::HistoryArgs),
    Rollback(rollback::RollbackArgs),
    Ps(ps::PsArgs),
    Logs(logs::LogsArgs),
    Exec(exec::ExecArgs),
    Run(run::RunArgs),
    Cp(cp::CpArgs),
    /// Stop services, and keep their settings and volumes
    Stop(lifecycle::StopArgs),
    Start(lifecycle::StartArgs),
    /// Restart containers, without applying changes of the file
    Restart(lifecycle::StopArgs),
    Kill(kill::KillArgs),
    Rm(rm::RmArgs),
    Top(top::TopArgs),
    Stats(stats::StatsArgs),
    Port(port::PortArgs),
    Images(image_list::ImagesArgs),
    Pull(images::PullArgs),
    Build(images::BuildArgs),
    Ls(ls::LsArgs),
    Config(config::ConfigArgs),
    /// Print Skiff's version
    Version {
        /// Only the number
        #[arg(long)]
        short: bool,
    },
    /// Print the manifests that `up` would apply; needs no cluster
    Convert(ConvertArgs),
}

pub async fn run(ComposeArgs { mut project, command }: ComposeArgs) -> anyhow::Result<ExitCode> {
    // The command itself reports a missing file, cluster or permission, if it needs that.
    if !matches!(command, Command::Config(_) | Command::Convert(_) | Command::Ls(_) | Command::Version { .. })
        && let Err(error) = project.follow_rename().await
    {
        tracing::debug!("cannot tell whether the project is a copy: {error:#}");
    }

    match command {
        Command::Up(args) => {
            let objects = &project.connect()?;
            return then_unlock(objects, up::run(objects, &project, args)).await;
        }
        Command::Down(args) => {
            let objects = &project.connect_for(&args.stop.services).await?;
            then_unlock(objects, down::run(objects, &project, args)).await?;
        }
        Command::History(args) => releases::list::run(&project.connect()?, &args).await?,
        Command::Rollback(args) => {
            let objects = &project.connect()?;
            then_unlock(objects, rollback::run(objects, &project, args)).await?;
        }
        Command::Ps(args) => ps::run(&project.connect()?, &args).await?,
        Command::Logs(mut args) => {
            // Docker's `-n` is `--tail`.
            if let Some(count) = project.namespace.take_if(|text| text.parse::<u32>().is_ok() && args.tail == "all") {
                args.tail = count;
            }
            logs::run(&project.connect()?, &args).await?;
        }
        Command::Exec(args) => return exec::run(&project.connect()?, args).await,
        Command::Run(args) => {
            let objects = &project.connect()?;
            return then_unlock(objects, run::run(objects, &project, args)).await;
        }
        Command::Cp(args) => cp::run(&project.connect()?, args).await?,
        Command::Stop(args) => lifecycle::stop(&connect_to_stop(&project, &args.services).await?, &args).await?,
        Command::Start(args) => {
            let objects = project.connect_for(&args.services).await?;
            refresh::copies(&objects, &project, &args.services, args.waiting, "start").await;
            lifecycle::start(&objects, &args).await?;
        }
        Command::Restart(args) => {
            let objects = connect_to_stop(&project, &args.services).await?;
            refresh::copies(&objects, &project, &args.services, args.waiting, "restart").await;
            lifecycle::restart(&objects, &args).await?;
        }
        Command::Kill(args) => return kill::run(&connect_to_stop(&project, &args.services).await?, args).await,
        Command::Rm(args) => {
            let objects = &project.connect_for(&args.services).await?;
            then_unlock(objects, rm::run(objects, &project, args)).await?;
        }
        Command::Top(args) => top::run(&project.connect_for(&args.services).await?, &args).await?,
        Command::Stats(args) => stats::run(&project.connect_for(&args.services).await?, &args).await?,
        Command::Port(args) => {
            port::run(&project.connect_for(std::slice::from_ref(&args.service)).await?, &args).await?
        }
        Command::Images(args) => image_list::run(&project.connect_for(&args.services).await?, &args).await?,
        Command::Pull(args) => images::pull(&project, args).await?,
        Command::Build(args) => images::build(&project, args).await?,
        Command::Ls(args) => ls::run(&project.connect_to(String::new())?, &args).await?,
        Command::Config(args) => config::config(&project, &args)?,
        Command::Version { short } => {
            outln!("{}{}", if short { "" } else { "skiff compose " }, env!("CARGO_PKG_VERSION"))
        }
        Command::Convert(args) => config::convert(&project, &args)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs a command that takes the project's lock, and releases that after a failure too.
async fn then_unlock<T>(objects: &objects::Objects, command: impl Future<Output = T>) -> T {
    let result = command.await;
    objects.unlock().await;
    result
}

async fn connect_to_stop(project: &ProjectArgs, services: &[String]) -> anyhow::Result<objects::Objects> {
    let objects = project.connect_for(services).await?;
    images::ensure_volumes_are_mounted(&objects, services).await?;
    Ok(objects)
}
