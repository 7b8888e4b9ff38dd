//! `skiff build`: an image from a Dockerfile, kept on this machine, written to a file or handed to the cluster.

use super::kube::{image, push};
use anyhow::{Context as _, ensure};
use skiff_build::{Builder, Event, ImageSource, Options, shown};
use skiff_client::Api;
use skiff_client::registries::RegistryArgs;
use skiff_client::{grpc, transfer};
use skiff_proto::fleet as pb;
use skiff_runtime::{ImageRecord, ImageStore};
use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// The longest secret; a longer file is something else.
const SECRET_BYTES_MAX: u64 = 1 << 20;
/// How long a cluster may take to say whether it has an image, before its registry is asked.
const CLUSTER_MAX: Duration = Duration::from_secs(3);
/// How long an interrupted build may take to let go.
const STOP_MAX: Duration = Duration::from_secs(5);
/// Characters of an instruction that are shown.
const SHOWN_MAX: usize = 160;

/// Build an image from a Dockerfile on this machine; no cluster and no other program is needed
#[derive(clap::Args, Debug)]
pub struct BuildArgs {
    /// Its name, NAME[:TAG]; may be given several times
    #[arg(short, long = "tag")]
    tag: Vec<String>,
    /// The Dockerfile [default: DIR/Dockerfile]
    #[arg(short, long)]
    file: Option<PathBuf>,
    /// A value for an ARG, NAME=VALUE; NAME alone takes it from the environment
    #[arg(long)]
    build_arg: Vec<String>,
    /// The stage to build [default: the last]
    #[arg(long)]
    target: Option<String>,
    /// Do every step again
    #[arg(long)]
    no_cache: bool,
    /// Fetch images to build on anew, also those that are here
    #[arg(long)]
    pull: bool,
    /// The platform, such as linux/arm64; RUN works only in stages of this machine's
    #[arg(long)]
    platform: Option<String>,
    /// A label, NAME=VALUE
    #[arg(long)]
    label: Vec<String>,
    /// What steps may mount as a secret: id=NAME,src=FILE or id=NAME,env=VARIABLE
    #[arg(long)]
    secret: Vec<String>,
    /// Write the image to a file, too: an OCI archive, for `skiff image import`, `docker load` and others
    #[arg(long)]
    output: Option<PathBuf>,
    /// Hand the image to the cluster of the current kubeconfig; or, as --push=REGISTRY/NAME:TAG, to any registry
    #[arg(long, value_name = "TO", num_args = 0..=1, require_equals = true, default_missing_value = "")]
    push: Option<String>,
    /// Show nothing but the image's digest
    #[arg(short, long)]
    quiet: bool,
    /// Where images, layers and the cache are kept
    #[arg(long, default_value = "/var/lib/skiff/build")]
    data_dir: PathBuf,
    #[command(flatten)]
    registries: RegistryArgs,
    /// The directory that the Dockerfile may take files from
    dir: PathBuf,
}

pub async fn run(args: BuildArgs) -> anyhow::Result<ExitCode> {
    ensure!(nix::unistd::geteuid().is_root(), "skiff build needs root, because its steps are containers (try sudo)");
    // What a build writes has the modes that images want, whoever called it.
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
    let options = args.options()?;
    let (quiet, output, push) = (args.quiet, args.output.clone(), args.push.clone());
    ensure!(push.as_deref() != Some("") || !args.tag.is_empty(), "--push to the cluster needs a name: -t NAME:TAG");
    crate::data_dir::open_images(&args.data_dir)?;
    let builder = std::sync::Arc::new(Builder::open(&args.data_dir, &args.registries.insecure)?);
    args.registries.apply(builder.images())?;
    let (own, names) = (builder.clone(), options.names.clone());
    // A task of its own: copying keeps its thread, and a signal must be heard all the same.
    let mut build = tokio::spawn(async move {
        let tell = |event: Event<'_>| {
            if !quiet {
                show(event);
            }
        };
        skiff_build::build(&own, &options, &Cluster, &tell).await
    });
    let record = tokio::select! {
        built = &mut build => built.context("the build ended before its time")??,
        () = interrupted()? => {
            build.abort();
            // Its containers end with the builder, which it holds as well; a copy that is under way is not waited for longer.
            let _ = tokio::time::timeout(STOP_MAX, build).await;
            drop(builder);
            eprintln!("skiff: the build was interrupted; what it had made is kept for the next one");
            return Ok(ExitCode::from(130));
        }
    };
    if quiet {
        tell!("{}", record.id);
    } else {
        let name = names.first().map_or("an image without a name", String::as_str);
        tell!("built {name} {} {}", record.id, image::size(record.size_bytes));
    }
    if let Some(path) = output {
        let file = std::fs::File::create(&path).with_context(|| format!("making {}", path.display()))?;
        builder.images().export(record.id.as_str(), std::io::BufWriter::new(file))?;
    }
    match push.as_deref() {
        None => {}
        Some("") => {
            for kept in hand_in(builder.images(), &record, &names).await? {
                eprintln!("pushed {}", image::describe(&kept));
            }
        }
        Some(to) => {
            push::send(builder.images(), &record.manifest, to, &push::read_docker_config(None)?).await?;
            eprintln!("pushed {to} ({})", record.manifest);
        }
    }
    // Last, because it takes images without a name.
    builder.tidy()?;
    Ok(ExitCode::SUCCESS)
}

/// Ctrl-C, or a service manager's word.
fn interrupted() -> anyhow::Result<impl Future<Output = ()>> {
    let (mut typed, mut told) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    Ok(async move {
        tokio::select! {
            _ = typed.recv() => {}
            _ = told.recv() => {}
        }
    })
}

/// The cluster of the current kubeconfig gets the image under the names that were asked for, and no others that it has here.
async fn hand_in(store: &ImageStore, record: &ImageRecord, names: &[String]) -> anyhow::Result<Vec<pb::ImageRecord>> {
    let full = names.iter().map(|name| Ok(skiff_runtime::image::ImageName::parse(name)?.to_string()));
    let full = full.collect::<anyhow::Result<Vec<_>>>()?;
    let chunks = transfer::send_as(store, record.id.to_string(), full);
    Api::from_environment()?.put_chunks(chunks).await.context("handing the image to the cluster")
}

/// Images that the cluster keeps are good to build on, too.
struct Cluster;

impl ImageSource for Cluster {
    async fn fetch(&self, store: &ImageStore, name: &str) -> bool {
        let bring = async {
            let channel = Api::from_environment()?.grpc()?;
            let architecture = store.architecture().to_owned();
            let request = pb::ImageRequest { reference: name.to_owned(), architecture, ..Default::default() };
            let mut client = grpc::client(channel.clone());
            let kept = tokio::time::timeout(CLUSTER_MAX, client.images(request)).await??.into_inner().images;
            let Some(kept) = kept.first() else { return anyhow::Ok(false) };
            transfer::fetch(store, channel, kept).await?;
            Ok(true)
        };
        // Without a cluster, there is still the registry.
        bring.await.unwrap_or(false)
    }
}

/// Brings an image here that the cluster of the current kubeconfig keeps; false when there is none.
pub async fn from_cluster(store: &ImageStore, name: &str) -> bool {
    Cluster.fetch(store, name).await
}

impl BuildArgs {
    fn options(&self) -> anyhow::Result<Options> {
        let arguments = self.build_arg.iter().map(|text| match text.split_once('=') {
            Some((name, value)) => Some((name.to_owned(), value.to_owned())),
            None => Some((text.clone(), std::env::var(text).ok()?)),
        });
        let arguments: BTreeMap<String, String> = arguments.flatten().collect();
        let newest = arguments.get("SOURCE_DATE_EPOCH").cloned().or_else(|| std::env::var("SOURCE_DATE_EPOCH").ok());
        let newest = newest.filter(|text| !text.is_empty()).map(|text| {
            text.parse::<i64>().with_context(|| format!("SOURCE_DATE_EPOCH={text} is no number of seconds since 1970"))
        });
        let label = |text: &String| {
            let (name, value) = text.split_once('=').with_context(|| format!("--label {text:?} is not NAME=VALUE"))?;
            anyhow::Ok((name.to_owned(), value.to_owned()))
        };
        Ok(Options {
            context: self.dir.clone(),
            dockerfile: self.file.clone(),
            names: self.tag.clone(),
            arguments,
            target: self.target.clone(),
            no_cache: self.no_cache,
            pull: self.pull,
            platform: self.platform.clone(),
            labels: self.label.iter().map(label).collect::<Result<_, _>>()?,
            secrets: self.secret.iter().map(|text| secret(text)).collect::<Result<_, _>>()?,
            newest: newest.transpose()?,
            docker_config: push::read_docker_config(None)?,
        })
    }
}

/// A secret by its name: `id=NAME,src=FILE`, `id=NAME,env=VARIABLE`, or `id=VARIABLE`.
fn secret(text: &str) -> anyhow::Result<(String, Vec<u8>)> {
    use std::io::Read as _;
    let mut options: BTreeMap<&str, &str> = text.split(',').filter_map(|option| option.split_once('=')).collect();
    let id = options.remove("id").with_context(|| format!("--secret {text:?} has no name: id=NAME,src=FILE"))?;
    options.remove("type");
    let content = match (options.remove("src").or_else(|| options.remove("source")), options.remove("env")) {
        (Some(path), _) => {
            let file = std::fs::File::open(path).with_context(|| format!("opening the secret {id}, {path}"))?;
            let mut content = Vec::new();
            file.take(SECRET_BYTES_MAX + 1).read_to_end(&mut content).with_context(|| format!("reading {path}"))?;
            content
        }
        (None, variable) => {
            let variable = variable.unwrap_or(id);
            let value = std::env::var(variable);
            value.with_context(|| format!("--secret {text:?}: the variable {variable} is not set"))?.into_bytes()
        }
    };
    ensure!(content.len() as u64 <= SECRET_BYTES_MAX, "the secret {id} has more than {SECRET_BYTES_MAX} bytes");
    ensure!(options.is_empty(), "--secret {text:?}: it has id, src and env only");
    Ok((id.to_owned(), content))
}

/// Progress for people, beside the result on standard output.
fn show(event: Event<'_>) {
    let mut out = std::io::stderr().lock();
    // When nobody reads it any more, the build goes on.
    let _ = match event {
        Event::Step { stage, number, of, text } => {
            let text: String = shown(text).chars().take(SHOWN_MAX).collect();
            let stage = stage.map(|stage| format!("{stage} ")).unwrap_or_default();
            writeln!(out, "[{stage}{number}/{of}] {text}")
        }
        Event::Pulling { image } => writeln!(out, "pulling {image}"),
        Event::Cached => writeln!(out, "  CACHED"),
        Event::Output(line) => out.write_all(&[b"  ", line, b"\n"].concat()),
        Event::Done { ms } => writeln!(out, "  DONE {:.1}s", ms as f64 / 1000.0),
        Event::Warning(text) => writeln!(out, "warning: {text}"),
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets() {
        let path = std::env::temp_dir().join(format!("skiff-secret-{}", std::process::id()));
        std::fs::write(&path, "s").unwrap();
        let check = |text: &str, expect: Result<(&str, &str), &str>| match (secret(text), expect) {
            (Ok(got), Ok((id, content))) => assert_eq!(got, (id.to_owned(), content.as_bytes().to_vec()), "{text}"),
            (Err(error), Err(part)) => assert!(format!("{error:#}").contains(part), "{text}: {error:#}"),
            (got, expect) => panic!("{text}: {got:?}, expected {expect:?}"),
        };
        check(&format!("id=a,src={}", path.display()), Ok(("a", "s")));
        check(&format!("type=file,id=a,source={}", path.display()), Ok(("a", "s")));
        check("id=a,env=CARGO_PKG_NAME", Ok(("a", "skiff")));
        check("id=CARGO_PKG_NAME", Ok(("CARGO_PKG_NAME", "skiff")));
        check("src=x", Err("no name"));
        check("id=a,src=/none", Err("/none"));
        check("id=a,env=CARGO_PKG_NAME,mode=1", Err("id, src and env only"));
        check("id=NOT_SET_ANYWHERE", Err("is not set"));
        std::fs::remove_file(path).unwrap();
    }
}
