//! `skiff compose port`: the address at which a container's port is published.

use anyhow::Context as _;
use skiff_projects::containers;
use skiff_projects::network::published::Published;
use skiff_projects::project::source::ProjectSource;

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

pub async fn run(project: &ProjectSource, args: &PortArgs) -> anyhow::Result<()> {
    let objects = &project.connect_for(std::slice::from_ref(&args.service)).await?;
    let running = containers::running(objects, &args.service, args.index.filter(|index| *index > 0)).await?;
    let published = Published::load(objects).await?;

    let protocol = args.protocol.to_lowercase();
    let mut ports = running.iter().flat_map(|container| published.ports_of(container));
    let found = ports.find(|port| port.target == args.private_port && port.protocol == protocol);

    let port = found.with_context(|| {
        format!("{} does not publish port {}/{protocol}; see `skiff compose ps`", args.service, args.private_port)
    })?;
    outln!("{}", port.address);
    Ok(())
}
