//! `skiff backup`: creates, lists, verifies and restores backups of a cluster.

mod coverage;
mod create;
mod data;
mod folders;
mod list;
mod live;
mod restore;
mod selection;
mod source;
mod unlisted;
mod verify;

pub use coverage::print_schedule;
pub use list::{BackupHealth, health};

/// Back up a cluster, and restore it
#[derive(clap::Args, Debug)]
pub struct BackupArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    Create(create::CreateArgs),
    #[command(visible_alias = "ls")]
    List(list::ListArgs),
    Verify(verify::VerifyArgs),
    Restore(Box<restore::RestoreArgs>),
    Keygen(create::KeygenArgs),
}

pub async fn run(args: BackupArgs) -> anyhow::Result<std::process::ExitCode> {
    match args.command {
        Command::Create(args) => create::run(args).await,
        Command::List(args) => list::run(args).await,
        Command::Verify(args) => verify::run(args).await,
        Command::Restore(args) => restore::run(*args).await,
        Command::Keygen(args) => create::keygen(&args),
    }?;
    Ok(std::process::ExitCode::SUCCESS)
}
