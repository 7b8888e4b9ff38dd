//! `skiff compose`: runs a Compose project on the cluster. `skiff_compose` does the conversion.

mod attached;
mod claims;
mod config;
mod containers;
mod cp;
mod down;
mod earlier;
mod exec;
mod fill;
mod helper;
mod images;
mod in_place;
mod lifecycle;
mod logs;
mod ls;
mod objects;
mod plan;
mod ports;
mod previous_nodes;
mod project;
mod ps;
mod record;
mod refresh;
mod removal;
mod run;
mod sites;
mod stale;
mod state;
mod survey;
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
    match command {
        Command::Up(args) => return up::run(&project, args).await,
        Command::Down(args) => {
            // It also works without a readable file.
            let declared = project.load().ok().map(|file| file.own_claims(&project.profile));
            down::run(&project.connect_for(&args.stop.services).await?, args, declared).await?;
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
        Command::Run(args) => return run::run(&project, args).await,
        Command::Cp(args) => cp::run(&project.connect()?, args).await?,
        Command::Stop(args) => lifecycle::stop(&connect_to_stop(&project, &args.services).await?, &args).await?,
        Command::Start(args) => lifecycle::start(&project.connect_for(&args.services).await?, &args).await?,
        Command::Restart(args) => {
            let objects = connect_to_stop(&project, &args.services).await?;
            if let Err(error) = refresh::copies(&objects, &project, &args.services).await {
                eprintln!("warning: the copies of mounted files stay as they are: {error:#}");
            }
            lifecycle::restart(&objects, &args).await?;
        }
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

async fn connect_to_stop(project: &ProjectArgs, services: &[String]) -> anyhow::Result<objects::Objects> {
    let objects = project.connect_for(services).await?;
    images::ensure_volumes_are_mounted(&objects, services).await?;
    Ok(objects)
}
