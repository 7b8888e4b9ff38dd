//! `skiff build`: builds an image on this machine if it can, and otherwise on a node.

use crate::machine::Machine;
use anyhow::ensure;
use skiff_client::Selector;
use skiff_client::kinds::{Node, ResourceExt as _};
use skiff_console::signals::interrupted;
use skiff_operations::builds::remote;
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
    if may_build_here {
        let own = skiff_oci::spec::architecture();
        let fit = Fit::of(own, &target_architectures(&args).await);
        if fit == Fit::Partial {
            eprintln!(
                "warning: the image will run only on the {own} nodes; to build for all nodes, use `skiff build \
                 --remote` or `skiff compose --remote-build`"
            );
        }
        if fit != Fit::Nowhere {
            return machine.build_image(args).await;
        }
    }

    let api = args.cluster.api()?;
    let built = tokio::select! {
        built = remote::build(&api, &args) => built,
        () = interrupted()? => return Ok(report::interrupted()),
    };
    let image = built?;

    report::print_result(&args, &image.id, image.bytes)?;
    for name in &image.names {
        eprintln!("pushed {name} ({}, {} bytes)", image.id, image.bytes);
    }
    Ok(ExitCode::SUCCESS)
}

/// On which nodes an image from this machine would run.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fit {
    Everywhere,
    /// The build stays on this machine, whose images it may need and has to add to.
    Partial,
    Nowhere,
}

impl Fit {
    fn of(own: &str, nodes: &[String]) -> Fit {
        match nodes.iter().filter(|node| node.as_str() == own).count() {
            count if count == nodes.len() => Fit::Everywhere,
            0 => Fit::Nowhere,
            _ => Fit::Partial,
        }
    }
}

/// That of each node, if the image is meant for them and the user may list them. The push reports a missing cluster.
async fn target_architectures(args: &BuildArgs) -> Vec<String> {
    if args.platform.is_some() || !args.suits_a_node() {
        return Vec::new();
    }

    let Ok(api) = args.cluster.api() else { return Vec::new() };
    let Ok(nodes) = api.all::<Node>().list(&Selector::ALL).await else { return Vec::new() };
    nodes.iter().filter_map(|node| node.label("kubernetes.io/arch")).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_image_is_of_use_if_any_node_can_run_it() {
        for (nodes, expected) in [
            ("", Fit::Everywhere),
            ("amd64 amd64", Fit::Everywhere),
            ("arm64 amd64", Fit::Partial),
            ("arm64 s390x", Fit::Nowhere),
        ] {
            let architectures: Vec<_> = nodes.split_whitespace().map(str::to_owned).collect();
            assert_eq!(Fit::of("amd64", &architectures), expected, "{nodes}");
        }
    }
}
