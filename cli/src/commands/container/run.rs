//! `skiff container run`: an image is found, a container made, wired and started, and this terminal joined to it.

use super::options::RunArgs;
use super::place::{CONTAINER, CREATED_MS, Found, IMAGE, PORTS, Place, REMOVE, image_name, log, now_ms};
use super::ports::{self, Published};
use super::{end, network, streams};
use crate::commands::{build, kube::push};
use anyhow::{Context as _, bail, ensure};
use skiff_pods::Resolver;
use skiff_runtime::image::{Credentials, ImageName};
use skiff_runtime::{ContainerSpec, ImageRecord, LogSpec, Mount, Pod, PodSpec};
use std::net::IpAddr;
use std::path::Path;
use std::process::ExitCode;
use tokio::signal::unix::{SignalKind, signal};

pub async fn run(data_dir: &Path, args: RunArgs) -> anyhow::Result<ExitCode> {
    let place = Place::open(data_dir, &args.registries.insecure)?;
    args.registries.apply(place.runtime.images())?;
    ensure!(
        args.publish.is_empty() || args.network == "private",
        "-p leads to a container with --network private only"
    );
    ports::check(&args.publish)?;
    let there = end::tidy(&place).await?;
    let name = args.name.clone().unwrap_or_else(|| format!("c{:08x}", rand::random::<u32>()));
    if there.iter().any(|one| one.name() == name) {
        bail!("there is a container {name} already: `skiff container rm {name}` first, or take another name");
    }
    let image = image(&place, &args.image).await?;
    let spec = args.container(&image.config, &place.dir.join("volumes"))?;
    for volume in spec.mounts.iter().filter(|mount| !mount.source.exists()) {
        std::fs::create_dir_all(&volume.source).with_context(|| format!("making {}", volume.source.display()))?;
    }
    place.runtime.images().tag(image.id.as_str(), &image_name(&name))?;
    let pod = make(&place, &args, &name).await?;
    let one = Found { pod, spec: None };
    let done = start(&place, &args, &one.pod, ContainerSpec { image: image.id.to_string(), ..spec }).await;
    if done.is_err() || (args.rm && !args.detach) {
        end::remove(&place, &one, true).await?;
    }
    done
}

/// What is here, what the cluster keeps, and then what its registry has.
async fn image(place: &Place, name: &str) -> anyhow::Result<ImageRecord> {
    let images = place.runtime.images();
    if images.resolve(name).is_none() {
        eprintln!("pulling {name}");
        if !build::from_cluster(images, name).await {
            let credentials = Credentials::from_user_config(&push::read_docker_config(None)?, &ImageName::parse(name)?);
            return Ok(images.pull(name, credentials.as_ref()).await?);
        }
    }
    images.resolve(name).with_context(|| format!("the image {name} was taken away"))
}

async fn make(place: &Place, args: &RunArgs, name: &str) -> anyhow::Result<Pod> {
    let shown: Vec<String> = args.publish.iter().map(ToString::to_string).collect();
    let labels = [
        (IMAGE, args.image.clone()),
        (CREATED_MS, now_ms().to_string()),
        (PORTS, shown.join(", ")),
        (REMOVE, if args.rm { "yes".into() } else { String::new() }),
    ];
    let _turn = place.turn()?;
    let spec = PodSpec {
        id: name.to_owned(),
        name: name.to_owned(),
        hostname: name.chars().take(63).collect(),
        host_network: args.network == "host",
        labels: labels.map(|(key, value)| (key.to_owned(), value)).into(),
        ..PodSpec::default()
    };
    Ok(place.runtime.create_pod(spec).await?)
}

/// The files by which programs find names, as this machine has them.
fn names(pod: &Pod, address: Option<IpAddr>) -> anyhow::Result<Vec<Mount>> {
    // What answers on this machine's loopback is out of reach of a container, unless that is its own.
    let resolver = match pod.spec().host_network {
        true => std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default(),
        false => Resolver::of_host().text(),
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

async fn start(place: &Place, args: &RunArgs, pod: &Pod, mut spec: ContainerSpec) -> anyhow::Result<ExitCode> {
    let address = match args.network.as_str() {
        "private" => Some(network::attach(place, pod).await?),
        _ => None,
    };
    spec.mounts = [names(pod, address)?, spec.mounts].concat();
    (spec.id, spec.name) = (CONTAINER.into(), pod.spec().name.clone());
    let log = log(pod);
    if let Some(dir) = log.parent() {
        std::fs::create_dir_all(dir).with_context(|| format!("making {}", dir.display()))?;
    }
    spec.log = Some(LogSpec::at(log));
    if args.detach {
        let pid = pod.start_container(spec).await?;
        lead(&args.publish, address, pid)?;
        tell!("{}", pod.spec().id);
        return Ok(ExitCode::SUCCESS);
    }
    let mut attached = pod.start_attached(spec).await?.io;
    lead(&args.publish, address, pod.container(CONTAINER).map_or(0, |state| state.pid))?;
    if args.interactive {
        let mut own = pod.attach(CONTAINER).await?.io;
        (attached.stdin, attached.terminal) = (own.stdin.take(), own.terminal.take());
        // The same output comes here, too; who does not read it holds up the container.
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

fn lead(ports: &[Published], address: Option<IpAddr>, pid: i32) -> anyhow::Result<()> {
    match address.filter(|_| !ports.is_empty()) {
        Some(address) => ports::open(ports, address, pid),
        None => Ok(()),
    }
}

/// What this process is asked by a signal, the container is asked.
async fn pass_signals(pod: Pod) {
    let (Ok(mut typed), Ok(mut told)) = (signal(SignalKind::interrupt()), signal(SignalKind::terminate())) else {
        return;
    };
    loop {
        let signal = tokio::select! {
            _ = typed.recv() => libc::SIGINT,
            _ = told.recv() => libc::SIGTERM,
        };
        if let Err(error) = pod.signal(CONTAINER, signal, false).await {
            eprintln!("skiff: the container does not hear: {error}");
        }
    }
}
