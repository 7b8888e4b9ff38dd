//! `skiff backup`: creates, lists, verifies and restores backups of a cluster.

use crate::machine::Machine;

mod create;
mod keygen;
mod list;
mod restore;
mod verify;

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
    Keygen(keygen::KeygenArgs),
}

pub async fn run(args: BackupArgs, machine: &dyn Machine) -> anyhow::Result<std::process::ExitCode> {
    match args.command {
        Command::Create(args) => create::run(args, machine).await,
        Command::List(args) => list::run(args).await,
        Command::Verify(args) => verify::run(args, machine).await,
        Command::Restore(args) => restore::run(*args, machine).await,
        Command::Keygen(args) => keygen::run(&args),
    }?;
    Ok(std::process::ExitCode::SUCCESS)
}
