//! `skiff container run`: resolves the image, creates, networks and starts the container, and attaches the terminal.

use super::host::{
    CONTAINER, CREATED_MS, ContainerHost, IMAGE, LocalContainer, PORTS, REMOVE, image_name, log, now_ms,
};
use super::options::RunArgs;
use super::ports::{self, PublishedPort};
use super::{network, remove, streams};
use crate::commands::build;
use crate::commands::kube::{image::PullStep, push};
use crate::progress::ProgressArgs;
use anyhow::{Context as _, bail, ensure};
use skiff_pods::ResolvConf;
use skiff_runtime::image::{Credentials, ImageName};
use skiff_runtime::{ContainerSpec, ImageRecord, LogSpec, Mount, Pod, PodSpec};
use std::net::IpAddr;
use std::path::Path;
use std::process::ExitCode;
use tokio::signal::unix::{SignalKind, signal};

pub async fn run(data_dir: &Path, args: RunArgs) -> anyhow::Result<ExitCode> {
    let host = ContainerHost::open(data_dir, &args.registries.insecure)?;
    args.registries.apply(host.runtime.images())?;
    ensure!(args.publish.is_empty() || args.network == "private", "-p requires --network private");
    ports::check(&args.publish)?;
    let existing = remove::prune_and_list(&host).await?;
    let name = args.name.clone().unwrap_or_else(|| format!("c{:08x}", rand::random::<u32>()));
    if existing.iter().any(|one| one.name() == name) {
        bail!("there is a container {name} already: `skiff container rm {name}` first, or use another name");
    }
    let image = image(&host, &args.image, args.progress).await?;
    let spec = args.container(&image.config, &host.dir.join("volumes"))?;
    for volume in spec.mounts.iter().filter(|mount| !mount.source.exists()) {
        std::fs::create_dir_all(&volume.source).with_context(|| format!("creating {}", volume.source.display()))?;
    }
    host.runtime.images().tag(image.id.as_str(), &image_name(&name))?;
    let pod = create_pod(&host, &args, &name).await?;
    let one = LocalContainer { pod, spec: None };
    let done = start(&host, &args, &one.pod, ContainerSpec { image: image.id.to_string(), ..spec }).await;
    if done.is_err() || (args.rm && !args.detach) {
        remove::remove(&host, &one, true).await?;
    }
    done
}

/// Resolves an image from the local store, then the cluster, then its registry.
async fn image(host: &ContainerHost, name: &str, progress: ProgressArgs) -> anyhow::Result<ImageRecord> {
    let images = host.runtime.images();
    if images.resolve(name).is_none() && !build::from_cluster(images, name, progress).await {
        let credentials = Credentials::from_user_config(&push::read_docker_config(None)?, &ImageName::parse(name)?);
        let pull = PullStep::start(progress, name);
        return Ok(images.pull_with_progress(name, credentials.as_ref(), &|progress| pull.update(progress)).await?);
    }
    images.resolve(name).with_context(|| format!("the image {name} was removed"))
}

async fn create_pod(host: &ContainerHost, args: &RunArgs, name: &str) -> anyhow::Result<Pod> {
    let shown: Vec<String> = args.publish.iter().map(ToString::to_string).collect();
    let labels = [
        (IMAGE, args.image.clone()),
        (CREATED_MS, now_ms().to_string()),
        (PORTS, shown.join(", ")),
        (REMOVE, if args.rm { "yes".into() } else { String::new() }),
    ];
    let _turn = host.lock()?;
    let spec = PodSpec {
        id: name.to_owned(),
        name: name.to_owned(),
        hostname: name.chars().take(63).collect(),
        host_network: args.network == "host",
        labels: labels.map(|(key, value)| (key.to_owned(), value)).into(),
        ..PodSpec::default()
    };
    Ok(host.runtime.create_pod(spec).await?)
}

/// Writes the container's `resolv.conf`, `hosts` and `hostname` files.
fn name_files(pod: &Pod, address: Option<IpAddr>) -> anyhow::Result<Vec<Mount>> {
    // Resolvers on the host's loopback are reachable only with host networking.
    let resolver = match pod.spec().host_network {
        true => std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default(),
        false => ResolvConf::of_host().text(),
    };
    let name = &pod.spec().hostname;
    let own = address.map(|address| format!("{address}\t{name}\n")).unwrap_or_default();
    let files = [
        ("resolv.conf", resolver),
        ("hosts", format!("127.0.0.1\tlocalhost\n::1\tlocalhost\n{own}")),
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

async fn start(host: &ContainerHost, args: &RunArgs, pod: &Pod, mut spec: ContainerSpec) -> anyhow::Result<ExitCode> {
    let address = match args.network.as_str() {
        "private" => Some(network::attach(host, pod).await?),
        _ => None,
    };
    spec.mounts = [name_files(pod, address)?, spec.mounts].concat();
    (spec.id, spec.name) = (CONTAINER.into(), pod.spec().name.clone());
    let log = log(pod);
    if let Some(dir) = log.parent() {
        std::fs::create_dir_all(dir).with_context(|| format!("creating {}", dir.display()))?;
    }
    spec.log = Some(LogSpec::at(log));
    if args.detach {
        let pid = pod.start_container(spec).await?;
        publish_ports(&args.publish, address, pid)?;
        tell!("{}", pod.spec().id);
        return Ok(ExitCode::SUCCESS);
    }
    let mut attached = pod.start_attached(spec).await?.io;
    publish_ports(&args.publish, address, pod.container(CONTAINER).map_or(0, |state| state.pid))?;
    if args.interactive {
        let mut own = pod.attach(CONTAINER).await?.io;
        (attached.stdin, attached.terminal) = (own.stdin.take(), own.terminal.take());
        // This attachment receives a copy of the output, which would block the container if unread.
        for mut copy in [own.stdout.take(), own.stderr.take()].into_iter().flatten() {
            tokio::spawn(async move { tokio::io::copy(&mut copy, &mut tokio::io::sink()).await });
        }
    }
    let passing = tokio::spawn(pass_signals(pod.clone()));
    streams::join(attached, args.interactive, args.tty).await?;
    let ended = pod.wait_exit(CONTAINER).await?;
    passing.abort();
    Ok(streams::code(ended.exit_code))
}

fn publish_ports(ports: &[PublishedPort], address: Option<IpAddr>, pid: i32) -> anyhow::Result<()> {
    match address.filter(|_| !ports.is_empty()) {
        Some(address) => ports::open(ports, address, pid),
        None => Ok(()),
    }
}

/// Forwards SIGINT and SIGTERM to the container.
async fn pass_signals(pod: Pod) {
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
