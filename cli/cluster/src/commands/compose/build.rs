//! `skiff compose build`: builds a project's images.

use skiff_console::progress::ProgressArgs;
use skiff_projects::images::build::{BuildOptions, build_services};
use skiff_projects::project::source::ProjectSource;

/// Build images and push them to the cluster; the next `up` runs them
#[derive(clap::Args, Debug)]
pub struct BuildArgs {
    /// Only these services
    services: Vec<String>,
    /// Do not use the build cache
    #[arg(long)]
    no_cache: bool,
    /// Look for newer base images
    #[arg(long)]
    pull: bool,
    /// Set a build argument; repeatable
    #[arg(long, value_name = "NAME=VALUE")]
    build_arg: Vec<String>,
    #[command(flatten)]
    progress: ProgressArgs,
}

pub async fn run(project: &ProjectSource, args: BuildArgs) -> anyhow::Result<()> {
    let options = BuildOptions { no_cache: args.no_cache, pull: args.pull, arguments: args.build_arg };
    build_services(project, args.services, &options, args.progress).await
}
