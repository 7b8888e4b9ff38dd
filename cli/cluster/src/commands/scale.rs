//! `skiff scale`: sets a workload's replica count.

use anyhow::bail;
use skiff_client::Patch;
use skiff_console::print::print_text;
use skiff_json::json;
use skiff_operations::connection::ClusterArgs;
use skiff_operations::discovery::Discovery;
use skiff_operations::names;
use std::process::ExitCode;

/// Set the replica count of a Deployment or ReplicaSet
#[derive(clap::Args, Debug)]
pub struct Options {
    /// TYPE NAME or TYPE/NAME
    #[arg(required = true)]
    resource: Vec<String>,
    /// Desired number of replicas
    #[arg(long)]
    replicas: u32,
    /// Scale only if the current count matches this value
    #[arg(long)]
    current_replicas: Option<u64>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let api = options.cluster.api()?;
    let discovery = Discovery::load(&api).await?;
    let (resource, name) = names::resolve_one(&discovery, &options.resource)?;
    let scales = resource.objects(&api, Some(&api.namespace)).subresource("scale");

    let mut body = json!({"spec": {"replicas": options.replicas}});
    if let Some(expected) = options.current_replicas {
        let scale = scales.get(&name).await?;
        let current = scale["spec"]["replicas"].as_u64().unwrap_or(0);
        if current != expected {
            bail!(
                "{}/{name} has {}, not {expected}; nothing was changed",
                resource.qualified(),
                skiff_types::plural::count(current, "replica")
            );
        }
        // The resourceVersion makes the server reject the patch after a concurrent change.
        body["metadata"] = json!({"resourceVersion": scale["metadata"]["resourceVersion"]});
    }

    scales.patch(&name, Patch::Merge(&body)).await?;
    print_text(&format!("{}/{name} scaled\n", resource.qualified()))?;
    Ok(ExitCode::SUCCESS)
}
