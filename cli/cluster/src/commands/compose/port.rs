//! `skiff compose port`: the address at which a container's port is published.

use super::objects::Objects;
use super::{containers, ps};
use anyhow::Context as _;

/// Print the address at which a port of a service is published
#[derive(clap::Args, Debug)]
pub struct PortArgs {
    /// The service
    pub service: String,
    /// The port in the container
    private_port: u16,
    /// Protocol of the port
    #[arg(long, default_value = "tcp", value_parser = ["tcp", "udp", "sctp"], ignore_case = true)]
    protocol: String,
    /// Which replica, from 1
    #[arg(long)]
    index: Option<usize>,
}

pub async fn run(objects: &Objects, args: &PortArgs) -> anyhow::Result<()> {
    let (running, services, cluster) = tokio::try_join!(
        containers::running(objects, &args.service, args.index.filter(|index| *index > 0)),
        objects.list(&["Service"]),
        objects.api.addresses()
    )?;
    let virtual_ip = cluster.virtual_ip.as_ref().map(|ip| ip.address.as_str());

    let protocol = args.protocol.to_lowercase();
    let mut ports = running.iter().flat_map(|container| ps::published_ports(container, &services, virtual_ip));
    let found = ports.find(|port| port.target == u64::from(args.private_port) && port.protocol == protocol);

    let port = found.with_context(|| {
        format!("{} does not publish port {}/{protocol}; see `skiff compose ps`", args.service, args.private_port)
    })?;
    outln!("{}", port.address);
    Ok(())
}
