//! `skiff build`: builds an image on this machine if it can, and otherwise on a node.

use crate::machine::Machine;
use anyhow::ensure;
use skiff_console::signals::interrupted;
use skiff_operations::builds::remote::{self, OldCluster};
use skiff_operations::builds::{git, report};
use std::process::ExitCode;

pub use skiff_operations::builds::args::BuildArgs;

const ON_A_NODE: &str = "a build on a node needs -t NAME and --push, a folder or a Git URL as its context, and no --output; \
                         `skiff image push` copies its image to another registry";

pub async fn run(mut args: BuildArgs, machine: &dyn Machine) -> anyhow::Result<ExitCode> {
    args.check()?;
    let may_build_here = machine.can_build_images() && !args.remote;
    ensure!(!args.remote || args.suits_a_node(), ON_A_NODE);
    ensure!(
        may_build_here || args.suits_a_node(),
        "a build on this machine needs Linux, the full skiff binary and root (try sudo); {ON_A_NODE}"
    );

    let _checkout = git::check_out(&mut args).await?;
    if may_build_here && !is_for_other_nodes(&args).await {
        return machine.build_image(args).await;
    }

    let api = args.cluster.api()?;
    let built = tokio::select! {
        built = remote::build(&api, &args) => built,
        () = interrupted()? => return Ok(report::interrupted()),
    };
    let image = match built {
        Err(error) if may_build_here && error.is::<OldCluster>() => return machine.build_image(args).await,
        built => built?,
    };

    report::print_result(&args, &image.id, image.bytes)?;
    for name in &image.names {
        eprintln!("pushed {name} ({}, {} bytes)", image.id, image.bytes);
    }
    Ok(ExitCode::SUCCESS)
}

/// Whether an image from this machine would not run on every node. The push reports a missing cluster.
async fn is_for_other_nodes(args: &BuildArgs) -> bool {
    if args.platform.is_some() || !args.suits_a_node() {
        return false;
    }
    let Ok(api) = args.cluster.api() else { return false };
    remote::has_other_architecture(&api).await
}
