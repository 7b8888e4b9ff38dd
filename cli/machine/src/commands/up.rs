//! `skiff up`: starts a local development cluster.

use crate::families::IpFamilies;
use crate::local_cluster::{
    ClusterSpec, LocalCluster, claim, context_name, default_dir, overlay_in, registry, store_overlay,
};
use anyhow::Context as _;
use skiff_client::MergedKubeconfig;
use skiff_images::registries::PullArgs;
use skiff_local::{Folder, Host, Manifest, PublishedPort, plan};
use skiff_operations::service::overlay::Overlay;
use skiff_operations::user_kubeconfig;
use skiff_types::plural::count;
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
    ip_family: Option<IpFamilies>,
    /// Cross-node pod networking; wireguard encrypts traffic [default: as before, or auto]
    #[arg(long, value_enum)]
    overlay: Option<Overlay>,
    /// Forward a TCP port of this machine, on 127.0.0.1 by default, to an Ingress port, NodePort or hostPort of the
    /// nodes; repeatable [default: as before]
    #[arg(short, long, value_name = "[IP:]HOST_PORT:NODE_PORT")]
    publish: Vec<PublishedPort>,
    /// Stop publishing ports
    #[arg(long, conflicts_with = "publish")]
    no_publish: bool,
    /// Add a context to ~/.kube/config (under sudo, the invoking user's) and select it; `skiff down` removes it
    #[arg(long)]
    merge_kubeconfig: bool,
    /// Folder of the cluster; it must be empty or absent for a new one
    #[arg(long, default_value_os_t = default_dir())]
    dir: PathBuf,
    #[command(flatten)]
    registries: PullArgs,
}

pub async fn run(args: UpArgs) -> anyhow::Result<ExitCode> {
    let started_at = std::time::Instant::now();
    plan::check_size(args.servers.unwrap_or(0), args.agents.unwrap_or(0))?;
    let merge_into = args.merge_kubeconfig.then(user_kubeconfig::of_invoking_user).transpose()?;
    merge_into.iter().try_for_each(|file| user_kubeconfig::load(file).map(drop))?;

    let mut folder = claim(&args.dir)?;
    // Serialize `up` commands: a second one waits, then rereads the folder.
    let _lock = skiff_runtime::owned::lock_dir(&folder.dir)?;
    folder = Folder::find(&folder.dir)?.unwrap_or(folder);

    let spec = cluster_spec(&args, &folder)?;
    let running = Host::open(&folder.dir, &registry());
    let ports = ports(&args, &folder, running.is_ok())?;
    let cluster = match running {
        Ok(host) => {
            resume(&args, &host, &folder.manifest)?;
            LocalCluster::complete(host, &mut folder, &spec).await?
        }
        Err(_) => {
            args.overlay.into_iter().try_for_each(|overlay| store_overlay(&folder.dir, overlay))?;
            LocalCluster::start_in(&mut folder, &spec).await?
        }
    };

    // COMPAT(0.1): those supervisors do not know the request.
    if !ports.is_empty() || !folder.manifest.published.is_empty() {
        let advice =
            "cannot publish the ports; if an older release started the cluster, stop it with `skiff down --keep-data`";
        cluster.host.publish(&ports).context(advice)?;
        folder.manifest.published = ports;
        folder.save()?;
    }

    let Manifest { servers, agents, .. } = folder.manifest;
    if spec.servers < servers || spec.agents < agents {
        eprintln!("`skiff up` does not remove nodes: for a smaller cluster, {DOWN_FIRST}");
    }
    let machines = format!("{} and {}", count(servers, "server"), count(agents, "agent"));
    outln!("{machines} are ready ({:.2} s)", started_at.elapsed().as_secs_f64());
    for port in &folder.manifest.published {
        outln!("{} leads to port {} of the nodes", port.listen, port.node_port);
    }

    merge_contexts(&mut folder, merge_into)?;
    let needs_sudo = std::env::var_os("SUDO_UID").is_some() && folder.manifest.merged.is_empty();
    let access = if needs_sudo { " Use sudo, or repeat this command with --merge-kubeconfig." } else { "" };
    outln!("Next: `skiff apply -f FILE`, `skiff compose up` or `skiff dashboard`.{access}");
    outln!("export KUBECONFIG={}", cluster.dir.join("kubeconfig").display());
    Ok(ExitCode::SUCCESS)
}

/// The ports to publish. Fails if one is taken, so that nothing is started in vain.
fn ports(args: &UpArgs, folder: &Folder, is_running: bool) -> anyhow::Result<Vec<PublishedPort>> {
    let stored = &folder.manifest.published;
    let ports = if args.publish.is_empty() && !args.no_publish { stored } else { &args.publish };
    if !ports.is_empty() {
        let families = args.ip_family.unwrap_or_default().load_or_store(&folder.dir)?;
        anyhow::ensure!(families != IpFamilies::Ipv6, "--publish needs nodes with IPv4; use --ip-family ipv4 or dual");
    }

    let mut listeners = Vec::new();
    for (index, PublishedPort { listen, .. }) in ports.iter().enumerate() {
        anyhow::ensure!(ports[..index].iter().all(|other| other.listen != *listen), "--publish has {listen} twice");
        if !is_running || stored.iter().all(|forward| forward.listen.port() != listen.port()) {
            let advice = || format!("cannot publish at {listen}; choose other ports with --publish, or --no-publish");
            listeners.push(std::net::TcpListener::bind(listen).with_context(advice)?);
        }
    }
    Ok(ports.clone())
}

/// Adds the context to `selected`, and to the files that had it before the cluster was stopped.
fn merge_contexts(folder: &mut Folder, selected: Option<MergedKubeconfig>) -> anyhow::Result<()> {
    let name = context_name(&folder.dir);
    let kubeconfig_path = folder.dir.join("kubeconfig");
    let is_selected = |file: &MergedKubeconfig| selected.as_ref().is_some_and(|selected| selected.path == file.path);
    if !folder.manifest.merged.iter().any(is_selected) {
        folder.manifest.merged.extend(selected.clone());
    }

    for file in &mut folder.manifest.merged {
        match user_kubeconfig::add(file, &name, &kubeconfig_path, is_selected(file)) {
            Ok(()) => outln!("{} has the context {name}", file.path.display()),
            Err(error) if is_selected(file) => return Err(error.context("the cluster is running, but has no context")),
            Err(error) => eprintln!("the context {name} was not added: {error:#}"),
        }
    }
    folder.save()
}

/// Builds the cluster spec from the flags. Unset flags default to the existing cluster's values.
fn cluster_spec(args: &UpArgs, folder: &Folder) -> anyhow::Result<ClusterSpec> {
    if let Some(requested) = args.ip_family {
        let current = requested.load_or_store(&folder.dir)?;
        let dir = folder.dir.display();
        let name = format!("{current:?}").to_lowercase();
        anyhow::ensure!(current == requested, "the cluster in {dir} has --ip-family {name}: for another, {DOWN_FIRST}");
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
    let current = overlay_in(host.dir());
    anyhow::ensure!(
        args.overlay.is_none_or(|requested| requested.as_str() == current),
        "the cluster is already running with --overlay {current}: to change it, {DOWN_FIRST}"
    );
    if args.registries != PullArgs::default() && args.registries.arguments() != manifest.node_flags {
        eprintln!("the cluster is already running with other registry flags: to change them, {DOWN_FIRST}");
    }

    for node in host.status()?.nodes.into_iter().filter(|node| node.pid.is_none()) {
        host.restart(&node.name)?;
        outln!("{} was not running; restarted it", node.name);
    }
    Ok(())
}
