//! `skiff uncordon`: takes drained nodes back into use.

use anyhow::bail;
use skiff_client::Api;
use skiff_console::print::print_text;
use skiff_json::json;
use skiff_operations::connection::KubeconfigArgs;
use skiff_operations::errors::is_missing;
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
    let api = Api::load(&options.cluster.source())?;

    let mut nodes = Vec::new();
    for argument in &options.nodes {
        let name = argument.strip_prefix("node/").unwrap_or(argument);
        let path = format!("/api/v1/nodes/{name}");
        let is_name = name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name.chars().all(|letter| letter.is_ascii_alphanumeric() || "-.".contains(letter));
        let node = if is_name { Some(api.get(&path).await) } else { None };

        match node.filter(|node| !node.as_ref().is_err_and(is_missing)) {
            Some(node) => nodes.push((name, path, node?["spec"]["unschedulable"] == true)),
            None => bail!("there is no node {name:?}; see `skiff get nodes`"),
        }
    }

    for (name, path, is_cordoned) in nodes {
        if is_cordoned {
            api.patch(&path, "application/merge-patch+json", &json!({"spec": {"unschedulable": null}})).await?;
        }
        print_text(&format!("node {name} is {}\n", if is_cordoned { "uncordoned" } else { "not cordoned" }))?;
    }
    Ok(ExitCode::SUCCESS)
}
