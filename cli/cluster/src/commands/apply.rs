//! `skiff apply`: creates or updates objects from files.

use skiff_console::print::print_text;
use skiff_operations::apply::batch::{self, FIELD_MANAGER, dry_run_all, prepare, write};
use skiff_operations::apply::waiting::{Planned, WaitFlags};
use skiff_operations::connection::ClusterArgs;
use skiff_operations::discovery::Discovery;
use skiff_operations::documents;
use std::path::PathBuf;
use std::process::ExitCode;

/// Create or update objects from files
#[derive(clap::Args, Debug)]
pub struct Options {
    /// File, directory, or - for stdin; may be repeated
    #[arg(short, long = "filename", required = true)]
    filename: Vec<PathBuf>,
    /// Process directories recursively
    #[arg(short = 'R', long)]
    recursive: bool,
    /// Fail on conflicts with other field managers, unless --force-conflicts is set
    #[arg(long)]
    server_side: bool,
    /// With --server-side, take ownership of conflicting fields
    #[arg(long, requires = "server_side")]
    force_conflicts: bool,
    /// Name of the field manager
    #[arg(long, default_value = FIELD_MANAGER)]
    field_manager: String,
    /// With "server", submit the request without persisting it; with "client", only read the files and resolve kinds
    #[arg(long, default_value = "none", value_parser = ["none", "client", "server"])]
    #[arg(num_args = 0..=1, default_missing_value = "client")]
    dry_run: String,
    #[command(flatten)]
    waiting: WaitFlags,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let documents = documents::read_all(&options.filename, options.recursive)?;
    let api = options.cluster.api()?;
    let mut discovery = Discovery::load(&api).await?;
    let batch = prepare(&documents, &mut discovery, &api, options.cluster.namespace.as_deref())?;

    if options.dry_run == "client" {
        let lines = batch.iter().map(|resolved| format!("{} read (dry run)\n", resolved.target().label));
        return print_text(&lines.collect::<String>()).map(|()| ExitCode::SUCCESS);
    }

    // Without --server-side, the file overrides concurrent scaling and edits, as with kubectl.
    let should_force = options.force_conflicts || !options.server_side;
    let ownership = batch::Options { field_manager: options.field_manager, should_force };

    let is_dry_run = options.dry_run == "server";
    if batch.len() > 1 || is_dry_run {
        dry_run_all(&api, &ownership, &batch).await?;
    }
    if is_dry_run {
        let lines =
            batch.iter().map(|resolved| format!("{} serverside-applied (server dry run)\n", resolved.target().label));
        return print_text(&lines.collect::<String>()).map(|()| ExitCode::SUCCESS);
    }

    let write_all = async {
        for resolved in &batch {
            let outcome = write(&api, &ownership, resolved).await?;
            print_text(&format!("{} {outcome}\n", resolved.target().label))?;
        }
        Ok(())
    };
    let planned =
        batch.iter().map(|resolved| Planned { target: resolved.target(), document: &resolved.document.value });
    options.waiting.deploy(&api, planned.collect(), write_all).await?;
    Ok(ExitCode::SUCCESS)
}
