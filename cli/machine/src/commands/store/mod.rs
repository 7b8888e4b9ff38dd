//! `skiff store`: the key-value store as a standalone etcd v3 server, and its maintenance tools.

mod addresses;
mod bench;
mod member;
mod members;
mod peer_files;
mod recover;
mod serve;
mod snapshot;

use addresses::{address, peers};
use clap::Subcommand;
use std::process::ExitCode;

/// Run the replicated key-value store as a standalone etcd v3 server, or maintain its data
#[derive(clap::Args)]
pub struct StoreArgs {
    #[command(subcommand)]
    command: StoreCommand,
}

#[derive(Subcommand)]
enum StoreCommand {
    Serve(Box<serve::ServeArgs>),
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotCommand),
    Members(members::MembersArgs),
    Verify(recover::VerifyArgs),
    Recover(recover::RecoverArgs),
    Bench(bench::BenchArgs),
}

/// Runs a store subcommand.
pub fn run(args: StoreArgs) -> anyhow::Result<ExitCode> {
    let threads = std::thread::available_parallelism().map_or(2, usize::from);
    match args.command {
        StoreCommand::Serve(args) => {
            skiff_daemon::log::init();
            skiff_daemon::process::block_on(threads, serve::run(*args))?;
        }
        StoreCommand::Snapshot(command) => skiff_daemon::process::block_on(1, snapshot::run(command))?,
        StoreCommand::Members(args) => skiff_daemon::process::block_on(1, members::run(args))?,
        StoreCommand::Verify(args) => recover::verify(&args)?,
        StoreCommand::Recover(args) => recover::recover(&args)?,
        StoreCommand::Bench(args) => skiff_daemon::process::block_on(threads, bench::run(args))?,
    }
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn initial_cluster_needs_names_and_ports() {
        let check = |text: &str, expected: Option<&[(&str, &str)]>| {
            let found = peers(text).ok();
            let found: Option<Vec<_>> =
                found.as_ref().map(|f| f.iter().map(|p| (p.name.as_str(), p.addr.as_str())).collect());
            assert_eq!(found.as_deref(), expected, "{text}");
        };

        check("a=10.0.0.1:2380,b=http://10.0.0.2:2380/", Some(&[("a", "10.0.0.1:2380"), ("b", "10.0.0.2:2380")]));
        check("a=10.0.0.1", None);
        check("10.0.0.1:2380", None);
        check("", Some(&[]));
    }
}
