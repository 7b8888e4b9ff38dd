//! `skiff uncordon`: takes drained nodes back into use.

use anyhow::bail;
use skiff_client::Patch;
use skiff_client::kinds::{Node, NodeExt as _};
use skiff_console::print::print_text;
use skiff_json::json;
use skiff_operations::connection::KubeconfigArgs;
use std::process::ExitCode;

/// Let pods start on a drained node again; `skiff rebalance` moves some back
#[derive(clap::Args, Debug)]
pub struct Options {
    /// The nodes to take back into use
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,
    #[command(flatten)]
    cluster: KubeconfigArgs,
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let collection = options.cluster.api()?.all::<Node>();

    let mut nodes = Vec::new();
    for argument in &options.nodes {
        let name = argument.strip_prefix("node/").unwrap_or(argument);
        let is_name = name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name.chars().all(|letter| letter.is_ascii_alphanumeric() || "-.".contains(letter));
        let node = if is_name { collection.get_opt(name).await? } else { None };

        match node {
            Some(node) => nodes.push((name, node.is_cordoned())),
            None => bail!("there is no node {name:?}; see `skiff get nodes`"),
        }
    }

    for (name, is_cordoned) in nodes {
        if is_cordoned {
            collection.patch(name, Patch::Merge(&json!({"spec": {"unschedulable": null}}))).await?;
        }
        print_text(&format!("node {name} is {}\n", if is_cordoned { "uncordoned" } else { "not cordoned" }))?;
    }
    Ok(ExitCode::SUCCESS)
}
