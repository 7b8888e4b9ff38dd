//! `skiff compose exec`: runs a command in a service's container.

use super::flags::ProcessArgs;
use skiff_operations::exec::exit_code;
use skiff_projects::containers;
use skiff_projects::containers::exec::{self, ProcessSettings};
use skiff_projects::project::source::ProjectSource;
use std::process::ExitCode;

/// Run a command in a service's container
#[derive(clap::Args, Debug)]
pub struct ExecArgs {
    #[command(flatten)]
    process: ProcessArgs,
    /// Which replica, from 1
    #[arg(long)]
    index: Option<usize>,
    /// The service, the command and its arguments
    #[arg(required = true, num_args = 2.., trailing_var_arg = true, value_names = ["SERVICE", "COMMAND"])]
    words: Vec<String>,
}

pub async fn run(project: &ProjectSource, args: ExecArgs) -> anyhow::Result<ExitCode> {
    let objects = &project.connect()?;
    let process = &args.process;
    let container = containers::running(objects, &args.words[0], args.index).await?.remove(0);
    let complete = |entry: &String| {
        if entry.contains('=') {
            Some(entry.clone())
        } else {
            std::env::var(entry).ok().map(|value| format!("{entry}={value}"))
        }
    };
    let variables: Vec<_> = process.env.iter().filter_map(complete).collect();

    let settings = ProcessSettings {
        is_detached: process.detach,
        user: process.user.as_deref(),
        workdir: process.workdir.as_deref(),
        variables: &variables,
    };
    let mut command = settings.prefix();
    command.extend(args.words[1..].iter().map(String::as_str).skip_while(|word| *word == "--"));

    let status =
        exec::stream(objects, &container, &command, process.has_tty(), process.input(), &mut std::io::stdout()).await?;
    exit_code(&status)
}
