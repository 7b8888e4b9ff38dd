//! `skiff volume`: lists, moves and undeletes volumes.

mod ls;
mod moving;
mod undelete;

use std::process::ExitCode;

/// List volumes, move them between nodes and classes, and bring deleted ones back
#[derive(clap::Args, Debug)]
pub struct Options {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    #[command(visible_alias = "list")]
    Ls(ls::Options),
    Move(moving::Options),
    Undelete(undelete::Options),
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    match options.command {
        Command::Ls(options) => ls::run(options).await,
        Command::Move(options) => moving::run(options).await,
        Command::Undelete(options) => undelete::run(options).await,
    }?;
    Ok(ExitCode::SUCCESS)
}
