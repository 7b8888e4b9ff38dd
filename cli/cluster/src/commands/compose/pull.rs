//! `skiff compose pull`: fetches the newest image under each tag.

use anyhow::ensure;
use skiff_console::progress::ProgressArgs;
use skiff_projects::images::pull::{Pulled, pull};
use skiff_projects::project::source::ProjectSource;

/// Fetch the newest image under each tag; the next `up` runs it
#[derive(clap::Args, Debug)]
pub struct PullArgs {
    /// Only these services
    services: Vec<String>,
    /// Also pull the images of their dependencies
    #[arg(long)]
    include_deps: bool,
    /// Pull what is available, and succeed
    #[arg(long)]
    ignore_pull_failures: bool,
    /// Accepted for compatibility; images with `build` are always skipped
    #[arg(long, hide = true)]
    ignore_buildable: bool,
    #[command(flatten)]
    progress: ProgressArgs,
}

pub async fn run(project: &ProjectSource, args: PullArgs) -> anyhow::Result<()> {
    let Pulled { updated, failures } = pull(project, &args.services, args.include_deps, args.progress).await?;
    if !args.progress.quiet {
        for (name, id) in updated {
            outln!("{name} is now {id}");
        }
    }

    ensure!(failures.is_empty() || args.ignore_pull_failures, "{}", failures.join("\n"));
    for failure in &failures {
        eprintln!("warning: {failure}");
    }
    Ok(())
}
