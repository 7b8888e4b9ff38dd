//! `skiff up`, `down` and `status`: manage a local development cluster.

use super::cluster::{ClusterSpec, LocalCluster, claim, items, overlay_in, registry, store_overlay};
use super::default_dir;
use skiff_client::registries::PullArgs;
use skiff_local::{Folder, Host, Manifest, plan};
use std::path::PathBuf;
use std::process::ExitCode;

const DOWN_FIRST: &str = "run `skiff down` first (which deletes its data)";

/// Start a cluster on this machine
#[derive(clap::Args, Debug)]
pub struct UpArgs {
    /// Number of servers, usually 1 or 3; a larger number adds servers [default: as before, or 1]
    #[arg(long)]
    servers: Option<usize>,
    /// Number of nodes that run pods; a larger number adds nodes [default: as before, or 2]
    #[arg(long)]
    agents: Option<usize>,
    /// IP family of nodes, pods and Services; only IPv4 has external connectivity [default: ipv4]
    #[arg(long)]
    ip_family: Option<super::families::IpFamilies>,
    /// Cross-node pod networking; wireguard encrypts traffic [default: as before, or auto]
    #[arg(long, value_parser = ["auto", "vxlan", "wireguard"])]
    overlay: Option<String>,
    /// Folder of the cluster; it must be empty or absent for a new one
    #[arg(long, default_value_os_t = default_dir())]
    dir: PathBuf,
    #[command(flatten)]
    registries: PullArgs,
}

/// Stop the local cluster and delete the files that it created
#[derive(clap::Args, Debug)]
pub struct DownArgs {
    /// Only stop the cluster, so that `skiff up` can start it again with its objects and volumes
    #[arg(long)]
    keep_data: bool,
    /// Folder of the cluster
    #[arg(long, default_value_os_t = default_dir())]
    dir: PathBuf,
}

/// Show the local cluster's members, nodes and processes
#[derive(clap::Args, Debug)]
pub struct StatusArgs {
    /// Folder of the cluster
    #[arg(long, default_value_os_t = default_dir())]
    dir: PathBuf,
    /// Restart a server or agent
    #[arg(long, value_name = "NAME")]
    restart: Option<String>,
}

pub async fn up(args: UpArgs) -> anyhow::Result<ExitCode> {
    let begun = std::time::Instant::now();
    plan::check_size(args.servers.unwrap_or(0), args.agents.unwrap_or(0))?;
    let mut folder = claim(&args.dir)?;
    // Serialize `up` commands: a second one waits, then rereads the folder.
    let _turn = skiff_runtime::owned::lock_dir(&folder.dir)?;
    folder = Folder::find(&folder.dir)?.unwrap_or(folder);
    let shape = shape(&args, &folder)?;
    let cluster = match Host::open(&folder.dir, &registry()) {
        Ok(host) => {
            resume(&args, &host, &folder.manifest)?;
            LocalCluster::complete(host, &mut folder, &shape).await?
        }
        Err(_) => {
            args.overlay.iter().try_for_each(|overlay| store_overlay(&folder.dir, overlay))?;
            LocalCluster::start_in(&mut folder, &shape).await?
        }
    };
    let Manifest { servers, agents, .. } = folder.manifest;
    if shape.servers < servers || shape.agents < agents {
        eprintln!("`skiff up` does not remove nodes: for a smaller cluster, {DOWN_FIRST}");
    }
    tell!("{servers} servers and {agents} agents are ready ({:.2} s)", begun.elapsed().as_secs_f64());
    tell!("export KUBECONFIG={}", cluster.dir.join("kubeconfig").display());
    Ok(ExitCode::SUCCESS)
}

/// Builds the cluster spec from the flags. Unset flags default to the existing cluster's values.
fn shape(args: &UpArgs, folder: &Folder) -> anyhow::Result<ClusterSpec> {
    if let Some(wanted) = args.ip_family {
        let has = wanted.load_or_store(&folder.dir)?;
        let (dir, name) = (folder.dir.display(), format!("{has:?}").to_lowercase());
        anyhow::ensure!(has == wanted, "the cluster in {dir} has --ip-family {name}: for another, {DOWN_FIRST}");
    }
    let Manifest { servers, agents, .. } = folder.manifest;
    Ok(ClusterSpec {
        dir: folder.dir.clone(),
        servers: args.servers.unwrap_or(servers).max(1),
        agents: args.agents.unwrap_or(if servers == 0 { 2 } else { agents }),
        tied: false,
        uplink: true,
        families: args.ip_family.unwrap_or_default(),
        registries: args.registries.clone(),
    })
}

/// Checks the flags against a cluster that is running, and restarts the nodes that have exited.
fn resume(args: &UpArgs, host: &Host, manifest: &Manifest) -> anyhow::Result<()> {
    let has = overlay_in(host.dir());
    anyhow::ensure!(
        args.overlay.as_ref().is_none_or(|wanted| *wanted == has),
        "the cluster is already running with --overlay {has}: to change it, {DOWN_FIRST}"
    );
    if args.registries != PullArgs::default() && args.registries.arguments() != manifest.node_flags {
        eprintln!("the cluster is already running with other registry flags: to change them, {DOWN_FIRST}");
    }
    for node in host.status()?.nodes.into_iter().filter(|node| node.pid.is_none()) {
        host.restart(&node.name)?;
        tell!("{} was not running; restarted it", node.name);
    }
    Ok(())
}

pub async fn down(args: DownArgs) -> anyhow::Result<ExitCode> {
    let dir = std::path::absolute(&args.dir)?;
    anyhow::ensure!(nix::unistd::geteuid().is_root(), "removing a local cluster needs root: run it with sudo");
    let had_files = Folder::find(&dir)?.is_some();
    let was_running = Host::stop(&dir, &registry())?;
    if args.keep_data && Folder::find(&dir)?.is_some() {
        tell!("stopped the local cluster in {}; `skiff up` starts it again", dir.display());
        return Ok(ExitCode::SUCCESS);
    }
    // Read again: the files of a demo are removed with its processes.
    let kept = Folder::find(&dir)?.map(Folder::remove).transpose()?.unwrap_or_default();
    if had_files || was_running {
        tell!("removed the local cluster in {}", dir.display());
    } else {
        tell!("there is no local cluster in {}; nothing was removed", dir.display());
    }
    if !kept.is_empty() {
        tell!("kept files that the cluster did not create: {}", kept.join(", "));
    }
    Ok(ExitCode::SUCCESS)
}

pub async fn status(args: StatusArgs) -> anyhow::Result<ExitCode> {
    let cluster = LocalCluster::open(&args.dir)?;
    if let Some(name) = &args.restart {
        let pid = cluster.host.restart(name)?;
        tell!("restarted {name} (pid {} in the cluster)", pid);
        return Ok(ExitCode::SUCCESS);
    }
    let status = cluster.host.status()?;
    tell!("{:<6} {:<16} {:<9} {:<24} LOG", "NAME", "ADDRESS", "PID", "STATE");
    for node in &status.nodes {
        let pid = node.pid.and_then(|p| cluster.host.outer_pid(p).ok());
        let state = match (&node.ended, node.cut) {
            (Some(ended), _) if node.pid.is_none() => ended.clone(),
            (_, Some(cut)) => format!("running, link cut ({cut:?})"),
            _ => "running".into(),
        };
        let pid = pid.map_or("-".into(), |p| p.to_string());
        tell!("{:<6} {:<16} {:<9} {:<24} {}", node.name, node.address, pid, state, node.log.display());
    }
    match cluster.api.get("/api/v1/nodes").await {
        Ok(nodes) => {
            tell!();
            for node in items(&nodes) {
                let ready = if super::cluster::is_ready(node) { "Ready" } else { "NotReady" };
                tell!("node {:<6} {ready}", node["metadata"]["name"].as_str().unwrap_or_default());
            }
            tell!("\nleader {}", cluster.leader().await.unwrap_or_else(|_| "unknown".into()));
        }
        Err(e) => tell!("\nthe API does not respond: {e:#}"),
    }
    tell!("\nexport KUBECONFIG={}", cluster.dir.join("kubeconfig").display());
    Ok(ExitCode::SUCCESS)
}
