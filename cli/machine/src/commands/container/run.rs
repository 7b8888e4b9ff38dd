//! `skiff container run`: resolves the image, creates, networks and starts the container, and attaches the terminal.

use super::options::RunArgs;
use super::ports::{self, PublishedPort};
use super::restart::{self, Policy};
use super::volumes::Volumes;
use super::{late_flags, remove, streams};
use crate::containers::host::{
    CONTAINER, CREATED_MS, ContainerHost, IMAGE, LocalContainer, PORTS, REMOVE, STOP_TIMEOUT, image_name, log, now_ms,
};
use crate::containers::network;
use anyhow::{Context as _, bail, ensure};
use skiff_operations::image_progress::PullStep;
use skiff_operations::push;
use skiff_pods::ResolvConf;
use skiff_runtime::image::{Credentials, ImageName};
use skiff_runtime::{ContainerSpec, ImageRecord, LogSpec, Mount, Pod, PodSpec};
use std::io::Write as _;
use std::net::IpAddr;
use std::path::Path;
use std::process::ExitCode;
use tokio::signal::unix::{SignalKind, signal};

pub async fn run(data_dir: &Path, args: RunArgs) -> anyhow::Result<ExitCode> {
    let command_line: Vec<_> = std::env::args_os().collect();
    let Some(trailing_flags) = late_flags::parse(&command_line, &args) else {
        return run_container(data_dir, args).await;
    };

    let resolve_image = async |data_dir: &Path, args: &RunArgs| image(&open_host(data_dir, args)?, args).await;
    let record = match (resolve_image(data_dir, &args).await, &trailing_flags) {
        // The later flags may name the image's data directory or registry.
        (Err(error), Ok(trailing_flags)) => {
            let record =
                resolve_image(trailing_flags.data_dir.as_deref().unwrap_or(data_dir), &trailing_flags.args).await?;
            ensure!(args.program(&record.config).is_empty(), "{error:#}; put the flags before the image");
            record
        }
        (record, _) => record?,
    };
    if !args.program(&record.config).is_empty() {
        // The image has just been pulled if that was requested.
        let mut args = args;
        args.pull = "missing".into();
        return run_container(data_dir, args).await;
    }

    let trailing_flags = trailing_flags.unwrap_or_else(|error| error.exit());
    run_container(trailing_flags.data_dir.as_deref().unwrap_or(data_dir), trailing_flags.args).await
}

fn open_host(data_dir: &Path, args: &RunArgs) -> anyhow::Result<ContainerHost> {
    check(args)?;
    let host = ContainerHost::open(data_dir, &args.registries.insecure)?;
    skiff_images::registries::apply(&args.registries, host.runtime.images())?;
    Ok(host)
}

async fn run_container(data_dir: &Path, args: RunArgs) -> anyhow::Result<ExitCode> {
    let host = open_host(data_dir, &args)?;
    let existing = remove::prune_and_list(&host).await?;
    let name = args.name.clone().unwrap_or_else(|| format!("c{:08x}", rand::random::<u32>()));
    if existing.iter().any(|container| container.name() == name) {
        bail!("there is a container {name} already: `skiff container rm {name}` first, or use another name");
    }

    let image = image(&host, &args).await?;
    let mut published = args.ports(&image.config)?;
    ensure!(published.is_empty() || args.network == "private", "-p requires --network private");
    ports::allocate(&mut published)?;

    let volumes = [&args.volume[..], &args.mount, &args.tmpfs].concat();
    let volumes = Volumes::new(volumes, &host.dir.join("volumes"), &host.runtime.pod_dir(&name))?;
    let spec =
        ContainerSpec { image: image.id.to_string(), mounts: volumes.mounts(), ..args.container(&image.config)? };

    host.runtime.images().tag(image.id.as_str(), &image_name(&name))?;
    let container = LocalContainer { pod: create_pod(&host, &args, &name, &published, &volumes).await?, spec: None };
    let result = async {
        volumes.create(host.runtime.images(), &image)?;
        host.runtime.images().allow_collection()?;
        if let Some(path) = &args.cidfile {
            let written = std::fs::File::create_new(path).and_then(|mut file| file.write_all(name.as_bytes()));
            written.with_context(|| format!("--cidfile {}", path.display()))?;
        }
        start(&host, &args, &container.pod, spec, &published).await
    };

    let result = result.await;
    if result.is_err() || (args.rm && !args.detach) {
        remove::remove(&host, &container, true).await?;
    }
    result
}

/// Checks the flags that do not depend on the image, before it is pulled.
fn check(args: &RunArgs) -> anyhow::Result<()> {
    args.docker.check()?;
    ports::allocate(&mut args.ports(&Default::default())?)?;
    ensure!(args.restart.parse::<Policy>()? == Policy::No || !args.rm, "--restart conflicts with --rm; omit one");
    let local_arch = skiff_runtime::image::architecture();
    if let Some(platform) = args.platform.as_ref().filter(|text| !text.is_empty()) {
        let is_native = skiff_build::architecture_of(platform) == Ok(local_arch);
        ensure!(
            is_native,
            "--platform {platform}: this machine is linux/{local_arch}, and Skiff does not emulate others"
        );
    }
    Ok(())
}

/// Resolves an image from the local store, then the cluster, then its registry.
async fn image(host: &ContainerHost, args: &RunArgs) -> anyhow::Result<ImageRecord> {
    let images = host.runtime.images();
    let name = args.image();
    if let Some(image) = images.resolve(name).filter(|_| args.pull != "always") {
        return Ok(image);
    }
    ensure!(args.pull != "never", "there is no image {name} on this machine, and --pull is never");

    if crate::cluster_images::from_cluster(
        images,
        name,
        args.progress,
        crate::cluster_images::checked_source(&args.cluster)?,
    )
    .await
    {
        return images.resolve(name).with_context(|| format!("the image {name} was removed"));
    }

    let credentials = Credentials::from_user_config(&push::read_docker_config(None)?, &ImageName::parse(name)?);
    let pull = PullStep::start(args.progress, name);
    Ok(images.pull_with_progress(name, credentials.as_ref(), &|progress| pull.update(progress)).await?)
}

async fn create_pod(
    host: &ContainerHost,
    args: &RunArgs,
    name: &str,
    published: &[PublishedPort],
    volumes: &Volumes,
) -> anyhow::Result<Pod> {
    let port_mappings: Vec<String> = published.iter().map(ToString::to_string).collect();
    let labels = [
        (IMAGE, args.image().to_owned()),
        (CREATED_MS, now_ms().to_string()),
        (PORTS, port_mappings.join(", ")),
        (STOP_TIMEOUT, args.stop_timeout.map(|seconds| seconds.to_string()).unwrap_or_default()),
        (REMOVE, if args.rm { "yes".into() } else { String::new() }),
    ];

    let _lock = host.lock()?;
    let spec = PodSpec {
        id: name.to_owned(),
        name: name.to_owned(),
        hostname: args.hostname.clone().unwrap_or_else(|| name.chars().take(63).collect()),
        host_network: args.network == "host",
        host_pid: args.isolation.pid.is_some(),
        host_ipc: args.isolation.ipc.as_deref() == Some("host"),
        // The pod's own first process is then the init.
        share_process_namespace: args.init && args.isolation.pid.is_none(),
        sysctls: args.isolation.sysctl.clone(),
        shm_bytes: args.isolation.shm_size.unwrap_or(0),
        tmpfs: volumes.tmpfs(),
        labels: labels.map(|(key, value)| (key.to_owned(), value)).into(),
        ..PodSpec::default()
    };
    Ok(host.runtime.create_pod(spec).await?)
}

/// The host's `resolv.conf`, with the parts that the `--dns` flags replace.
fn resolv_conf(args: &RunArgs) -> String {
    // Resolvers on the host's loopback are reachable only with host networking.
    let host = if args.network == "host" {
        std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default()
    } else {
        ResolvConf::of_host().text()
    };
    let is_replaced = |line: &&str| match line.split_whitespace().next() {
        Some("nameserver") => !args.dns.is_empty(),
        Some("search" | "domain") => !args.dns_search.is_empty(),
        Some("options") => !args.dns_option.is_empty(),
        _ => false,
    };

    let overrides = ResolvConf {
        nameservers: args.dns.iter().map(ToString::to_string).collect(),
        searches: args.dns_search.iter().filter(|domain| *domain != ".").cloned().collect(),
        options: args.dns_option.clone(),
        ..ResolvConf::default()
    };
    overrides.text() + &host.split_inclusive('\n').filter(|line| !is_replaced(line)).collect::<String>()
}

/// Writes the container's `resolv.conf`, `hosts` and `hostname` files.
fn write_name_files(args: &RunArgs, pod: &Pod, address: Option<IpAddr>) -> anyhow::Result<Vec<Mount>> {
    let name = &pod.spec().hostname;
    let own_entry = address.map(|address| format!("{address}\t{name}\n")).unwrap_or_default();
    let files = [
        ("resolv.conf", resolv_conf(args)),
        ("hosts", format!("127.0.0.1\tlocalhost\n::1\tlocalhost\n{}{own_entry}", args.add_host.concat())),
        ("hostname", format!("{name}\n")),
    ];

    let mut mounts = Vec::new();
    for (file, text) in files {
        let source = pod.dir().join(format!("own-{file}"));
        std::fs::write(&source, text).with_context(|| format!("writing {}", source.display()))?;
        mounts.push(Mount { source, target: format!("/etc/{file}"), ..Mount::default() });
    }
    Ok(mounts)
}

async fn start(
    host: &ContainerHost,
    args: &RunArgs,
    pod: &Pod,
    mut spec: ContainerSpec,
    published: &[PublishedPort],
) -> anyhow::Result<ExitCode> {
    let address = match args.network.as_str() {
        "private" => Some(network::attach(host, pod).await?),
        _ => None,
    };
    spec.mounts = [write_name_files(args, pod, address)?, spec.mounts].concat();
    spec.id = CONTAINER.into();
    spec.name = pod.spec().name.clone();

    let log = log(pod);
    if let Some(dir) = log.parent() {
        std::fs::create_dir_all(dir).with_context(|| format!("creating {}", dir.display()))?;
    }
    spec.log = Some(LogSpec::at(log));

    if args.detach {
        let pid = pod.start_container(spec).await?;
        ports::open(published, address, pid)?;
        outln!("{}", pod.spec().id);
        restart::watch(host, pod, &args.restart)?;
        return Ok(ExitCode::SUCCESS);
    }

    let mut attached = pod.start_attached(spec).await?.io;
    ports::open(published, address, pod.container(CONTAINER).map_or(0, |state| state.pid))?;
    if args.interactive {
        let mut container_io = pod.attach(CONTAINER).await?.io;
        attached.stdin = container_io.stdin.take();
        attached.terminal = container_io.terminal.take();
        // This attachment receives a copy of the output, which would block the container if unread.
        for mut copy in [container_io.stdout.take(), container_io.stderr.take()].into_iter().flatten() {
            tokio::spawn(async move { tokio::io::copy(&mut copy, &mut tokio::io::sink()).await });
        }
    }

    let signal_forwarder = tokio::spawn(forward_signals(pod.clone()));
    streams::join(attached, args.interactive, args.tty).await?;
    let exit = pod.wait_exit(CONTAINER).await?;
    signal_forwarder.abort();
    restart::watch(host, pod, &args.restart)?;
    Ok(streams::code(exit.exit_code))
}

/// Forwards SIGINT and SIGTERM to the container.
async fn forward_signals(pod: Pod) {
    let (Ok(mut sigint), Ok(mut sigterm)) = (signal(SignalKind::interrupt()), signal(SignalKind::terminate())) else {
        return;
    };

    loop {
        let signal = tokio::select! {
            _ = sigint.recv() => libc::SIGINT,
            _ = sigterm.recv() => libc::SIGTERM,
        };
        if let Err(error) = pod.signal(CONTAINER, signal, false).await {
            eprintln!("skiff: cannot signal the container: {error}");
        }
    }
}
