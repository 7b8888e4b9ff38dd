//! `skiff compose`: runs a Compose project on the cluster. `skiff_compose` does the conversion.

mod down;
mod logs;
mod objects;
mod project;
mod ps;
mod state;
mod up;

use super::shared::print_bytes;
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
    /// Print the manifests that `up` would apply; needs no cluster
    Convert(ConvertArgs),
}

pub async fn run(ComposeArgs { project, command }: ComposeArgs) -> anyhow::Result<ExitCode> {
    match command {
        Command::Up(args) => up::run(&project, args).await?,
        Command::Down(args) => down::run(&project.connect()?, args).await?,
        Command::Ps(args) => ps::run(&project.connect()?, &args).await?,
        Command::Logs(args) => logs::run(&project.connect()?, &args).await?,
        Command::Convert(args) => convert(&project, &args)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn convert(project: &ProjectArgs, args: &ConvertArgs) -> anyhow::Result<()> {
    let conversion = project.convert(args, None)?;
    conversion.missing.iter().for_each(|missing| eprintln!("warning: {missing}"));
    for service in &conversion.services {
        if let Some(build) = &service.build {
            eprintln!("warning: {} needs the image {}; `skiff compose up` builds it", service.name, build.image);
        }
    }
    if conversion.services.iter().any(|service| !service.depends_on.is_empty()) {
        eprintln!("warning: manifests have no start order; only `skiff compose up` waits for depends_on");
    }
    let mut text = String::new();
    for object in conversion.objects() {
        text += "---\n";
        skiff_types::yaml::write(object, &mut text);
    }
    print_bytes(text.as_bytes())
}
