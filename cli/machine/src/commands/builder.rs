//! `skiff builder`: frees the disk space that builds take on this machine.

use crate::containers::host::PINNED_IMAGES;
use anyhow::ensure;
use skiff_build::{Builder, Keep};
use skiff_console::units::decimal_bytes;
use skiff_operations::docker_flags;
use std::path::PathBuf;
use std::process::ExitCode;

/// Manage this machine's build cache
#[derive(clap::Args, Debug)]
pub struct BuilderArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    /// Remove the build cache; the cluster's images are unaffected
    Prune(PruneArgs),
}

#[derive(clap::Args, Debug)]
struct PruneArgs {
    /// Also remove this machine's built and pulled images, except those of containers
    #[arg(short, long)]
    all: bool,
    /// Keep the most recently used cache up to this size
    #[arg(long, value_name = "SIZE", value_parser = docker_flags::bytes)]
    keep_storage: Option<u64>,
    /// Remove only what exceeds the default limits, as a build does
    #[arg(long, conflicts_with = "keep_storage")]
    excess: bool,
    /// Accepted for compatibility; there is no prompt
    #[arg(short, long, hide = true)]
    force: bool,
    /// Directory for images, layers and the build cache
    #[arg(long, default_value = "/var/lib/skiff/build")]
    data_dir: PathBuf,
}

pub fn run(BuilderArgs { verb: Verb::Prune(args) }: BuilderArgs) -> anyhow::Result<ExitCode> {
    ensure!(nix::unistd::geteuid().is_root(), "skiff builder needs root, which owns the build cache (try sudo)");
    if !args.data_dir.join("images").try_exists()? {
        outln!("{} has no build cache", args.data_dir.display());
        return Ok(ExitCode::SUCCESS);
    }

    crate::data_dir::open_images(&args.data_dir)?;
    let builder = Builder::open(&args.data_dir, &[])?;
    if args.all {
        let images = builder.images().list().into_iter();
        for image in images.filter(|image| !image.names.iter().any(|name| name.starts_with(PINNED_IMAGES))) {
            builder.images().remove(image.id.as_str())?;
        }
    }

    let default = if args.excess { Keep::Default } else { Keep::Nothing };
    let pruned = builder.prune(args.keep_storage.map_or(default, Keep::Bytes))?;
    ensure!(
        !pruned.is_deferred,
        "no layer was freed, because a build or a pull is using {}; run this again when it has finished",
        args.data_dir.display()
    );

    outln!("freed {}; the build cache has {}", decimal_bytes(pruned.removed_bytes), decimal_bytes(pruned.kept_bytes));
    Ok(ExitCode::SUCCESS)
}
