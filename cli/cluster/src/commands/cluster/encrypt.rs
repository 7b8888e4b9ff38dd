//! `skiff cluster encrypt`: switches the pod traffic of a running cluster to WireGuard, or back.

use anyhow::{Context as _, bail};
use skiff_client::Api;
use skiff_console::print::print_text;
use skiff_operations::connection::KubeconfigArgs;
use skiff_operations::doctor::pod_network;
use skiff_operations::pod_encryption;
use skiff_routing::encryption::Order;

/// Encrypt the pod traffic between nodes with WireGuard, without restarting anything
///
/// The command tests the tunnels on 51830/udp first, and changes nothing if a path would break. Machines that join
/// later follow by themselves.
#[derive(clap::Args, Debug)]
#[group(id = "encryption")]
pub struct Options {
    /// Return to each node's --overlay, and accept clear text between public addresses
    #[arg(long)]
    off: bool,
    /// Only order the nodes to open their tunnels; pod traffic does not use them yet
    #[arg(long, conflicts_with = "off")]
    prepare: bool,
    /// Do not run `skiff cluster check` afterwards
    #[arg(long)]
    no_check: bool,
    #[command(flatten)]
    cluster: KubeconfigArgs,
}

pub async fn run(options: Options) -> anyhow::Result<()> {
    let api = options.cluster.api()?;
    if options.prepare {
        return pod_encryption::order(&api, Some(Order::Prepare)).await;
    }

    if options.off {
        return turn_off(&api, options.no_check).await;
    }

    pod_encryption::turn_on(&api).await?;
    outln!("all running nodes use WireGuard");
    if options.no_check { Ok(()) } else { print_text(&pod_network::check(&api, &[]).await?) }
}

/// An encrypted node drops clear text, so those paths can be tested only after the switch.
async fn turn_off(api: &Api, no_check: bool) -> anyhow::Result<()> {
    let before = pod_encryption::turn_off(api).await?;
    let checked = if no_check { Ok(String::new()) } else { pod_network::check(api, &[]).await };

    if let (Err(error), Some(Order::On)) = (&checked, before) {
        pod_encryption::turn_on(api).await.with_context(|| format!("{error:#}\nreturning to WireGuard"))?;
        bail!("the cluster uses WireGuard again, because without it {error:#}");
    }

    outln!("pod traffic between nodes is not encrypted");
    print_text(&checked?)
}
