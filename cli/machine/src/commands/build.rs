//! `skiff build`: builds an image from a Dockerfile and stores it locally, exports it or pushes it.

mod output;

use crate::cluster_images::{ClusterImageSource, checked_source};
use crate::flags::docker::{self, DockerFlags, FlagTable, Handling};
use anyhow::{Context as _, ensure};
use output::Output;
use parking_lot::Mutex;
use skiff_build::{BuildEvent, BuildOptions, Builder, Keep, sanitize};
use skiff_client::registries::RegistryArgs;
use skiff_console::progress::ProgressArgs;
use skiff_console::signals::interrupted;
use skiff_console::units::decimal_bytes;
use skiff_operations::connection::KubeconfigArgs;
use skiff_operations::image_progress::PullStep;
use skiff_operations::push;
use skiff_runtime::{ImageRecord, ImageStore};
use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

/// Maximum size of a build secret.
const SECRET_BYTES_MAX: u64 = 1 << 20;
/// How long to wait for an interrupted build to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of characters of an instruction to display.
const INSTRUCTION_CHARS_MAX: usize = 160;

/// Build an image from a Dockerfile on this machine, without a cluster or other tools
#[derive(clap::Args, Debug)]
pub struct BuildArgs {
    /// Image name, as NAME[:TAG]; may be repeated
    #[arg(short, long = "tag")]
    tag: Vec<String>,
    /// Path to the Dockerfile, or - for stdin [default: DIR/Dockerfile]
    #[arg(short, long)]
    file: Option<PathBuf>,
    /// Set a build argument, as NAME=VALUE; NAME alone reads it from the environment
    #[arg(long)]
    build_arg: Vec<String>,
    /// Stage to build [default: the last]
    #[arg(long)]
    target: Option<String>,
    /// Do not use the build cache
    #[arg(long)]
    no_cache: bool,
    /// Do not use the build cache for these stages
    #[arg(long, value_name = "STAGE", value_delimiter = ',')]
    no_cache_filter: Vec<String>,
    /// Network of RUN steps; the default is the host's
    #[arg(long, default_value = "default", value_parser = ["default", "host", "none"])]
    network: String,
    /// Add an entry to /etc/hosts of RUN steps
    #[arg(long, value_name = "NAME:ADDRESS", value_parser = docker::hosts_line, value_delimiter = ',')]
    add_host: Vec<String>,
    /// Size of /dev/shm in RUN steps [default: 64m]
    #[arg(long, value_name = "SIZE", value_parser = docker::bytes)]
    shm_size: Option<u64>,
    /// Always pull base images, even if they are cached
    #[arg(long)]
    pull: bool,
    /// Target platform, such as linux/arm64; RUN works only in stages for the host's platform
    #[arg(long)]
    platform: Option<String>,
    /// Set an image label, as NAME=VALUE
    #[arg(long)]
    label: Vec<String>,
    /// Secret that steps may mount: id=NAME,src=FILE or id=NAME,env=VARIABLE
    #[arg(long)]
    secret: Vec<String>,
    /// Also write the image to an OCI archive FILE, for `skiff image import` or `docker load`; or type=TYPE,dest=PATH
    #[arg(long, value_parser = Output::file)]
    output: Vec<Output>,
    /// Also write the image's files into a directory; or type=TYPE,dest=PATH
    #[arg(short = 'o', value_name = "DIR", value_parser = Output::directory)]
    output_dir: Vec<Output>,
    /// Write the image ID to a file
    #[arg(long, value_name = "FILE")]
    iidfile: Option<PathBuf>,
    /// With quiet or none, show no progress; the other modes print plain lines
    #[arg(long, default_value = "auto", value_parser = ["auto", "plain", "tty", "quiet", "none"])]
    progress: String,
    /// Push the image to the cluster of the current kubeconfig, or to a registry with --push=REGISTRY/NAME:TAG
    #[arg(long, value_name = "TO", num_args = 0..=1, require_equals = true, default_missing_value = "")]
    push: Option<String>,
    /// Print only the image digest
    #[arg(short, long)]
    quiet: bool,
    /// Directory for images, layers and the build cache
    #[arg(long, default_value = "/var/lib/skiff/build")]
    data_dir: PathBuf,
    /// Size limit of the build cache [default: a tenth of its disk, at most 20g]
    #[arg(long, value_name = "SIZE", env = "SKIFF_BUILD_CACHE_MAX", value_parser = docker::bytes)]
    cache_max: Option<u64>,
    #[command(flatten)]
    registries: RegistryArgs,
    #[command(flatten)]
    cluster: KubeconfigArgs,
    /// Build context directory, or - for a tar archive or a Dockerfile on stdin
    dir: PathBuf,
    #[command(flatten)]
    docker: DockerFlags<BuildFlags>,
}

/// The other flags of `docker build` and `docker buildx build`.
#[derive(Debug)]
struct BuildFlags;

impl FlagTable for BuildFlags {
    const FLAGS: &[(&str, Handling)] = &[
        ("rm force-rm load compress debug", Handling::Accept),
        ("cache-from= cache-to=", Handling::Warn("the build cache is in --data-dir")),
        ("builder=default isolation=default cgroup-parent=", Handling::Warn("steps run in Skiff's own runtime")),
        (
            "provenance=false|0 sbom=false|0 attest= annotation=",
            Handling::Warn("images get no attestations or annotations"),
        ),
        ("squash", Handling::Warn("to get one layer, COPY --from the last stage into FROM scratch")),
        (
            "memory= memory-swap= cpu-shares= cpu-period= cpu-quota= cpuset-cpus= cpuset-mems= ulimit=",
            Handling::Warn("steps have no resource limits"),
        ),
        ("ssh=", Handling::Reject("pass the key with --secret")),
        ("build-context=", Handling::Reject("put the files into the context, or name the image in COPY --from")),
        ("allow=network.host security-opt=", Handling::Reject("a step gets a container's default privileges")),
        ("check call=build", Handling::Reject("Skiff has no Dockerfile linter")),
        ("metadata-file=", Handling::Reject("use --iidfile")),
    ];
}

pub async fn run(args: BuildArgs) -> anyhow::Result<ExitCode> {
    ensure!(nix::unistd::geteuid().is_root(), "skiff build needs root, because its steps are containers (try sudo)");
    // File modes in the image must not depend on the caller's umask.
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));

    args.docker.check()?;
    let options = args.options()?;
    let is_quiet = args.quiet || ["quiet", "none"].contains(&args.progress.as_str());
    let source = checked_source(&args.cluster)?;
    ensure!(
        args.push.as_deref() != Some("") || !args.tag.is_empty(),
        "--push to the cluster needs a name: -t NAME:TAG"
    );

    crate::data_dir::open_images(&args.data_dir)?;
    let builder = std::sync::Arc::new(Builder::open(&args.data_dir, &args.registries.insecure)?);
    skiff_images::registries::apply(&args.registries, builder.images())?;

    let task_builder = builder.clone();
    let names = options.names.clone();
    // Run in a separate task, because copying blocks its thread and signals must still be handled.
    let mut build = tokio::spawn(async move {
        let pull = Mutex::new(None);
        let report = |event: BuildEvent<'_>| {
            if !is_quiet {
                print_event(event, &mut pull.lock());
            }
        };
        skiff_build::build(
            &task_builder,
            &options,
            &ClusterImageSource(ProgressArgs { quiet: is_quiet }, source),
            &report,
        )
        .await
    });

    let built = tokio::select! {
        built = &mut build => built.context("the build task terminated unexpectedly")?,
        () = interrupted()? => {
            build.abort();
            // Containers stop when the builder is dropped, and the task holds a reference. The timeout bounds the wait
            // for a copy in progress.
            let _ = tokio::time::timeout(STOP_TIMEOUT, build).await;
            drop(builder);
            eprintln!("skiff: the build was interrupted; completed steps are cached for the next build");
            return Ok(ExitCode::from(130));
        }
    };

    // A server on this disk may need the space for the push. A failed build has added to the cache too.
    let pin = built.as_ref().ok().map(|record| builder.images().pin(record.id.as_str())).transpose()?;
    prune(&builder, &args);
    let record = built?;

    if args.quiet {
        outln!("{}", record.id);
    } else {
        let name = names.first().map_or("an image without a name", String::as_str);
        outln!("built {name} {} {}", record.id, decimal_bytes(record.size_bytes));
    }
    deliver(&args, builder.images(), &record).await?;

    // An image without a name leaves only its cache entries.
    drop(pin);
    if names.is_empty() {
        prune(&builder, &args);
    }
    Ok(ExitCode::SUCCESS)
}

fn prune(builder: &Builder, args: &BuildArgs) {
    if let Err(error) = builder.prune(args.cache_max.map_or(Keep::Default, Keep::Bytes)) {
        eprintln!("warning: cannot prune the build cache: {error}");
    }
}

/// Exports and pushes the image as the flags request.
async fn deliver(args: &BuildArgs, store: &ImageStore, record: &ImageRecord) -> anyhow::Result<()> {
    let progress = ProgressArgs { quiet: args.quiet };
    if let Some(path) = &args.iidfile {
        std::fs::write(path, record.id.as_str()).with_context(|| format!("writing {}", path.display()))?;
    }

    let destination = |to: &str| push::Destination::new(to, &args.registries, &args.data_dir, None, progress);
    for output in args.output.iter().chain(&args.output_dir) {
        output.write(store, record, &args.tag, &destination, progress).await?;
    }

    match args.push.as_deref() {
        None => {}
        Some("") => {
            for stored in upload_to_cluster(store, record, args, progress).await? {
                eprintln!("pushed {}", skiff_operations::image_progress::describe(&stored));
            }
        }
        Some(to) => {
            destination(to)?.push(store, &record.manifest).await?;
            eprintln!("pushed {to} ({})", record.manifest);
        }
    }
    Ok(())
}

/// Uploads the image to the cluster of the current kubeconfig under the requested names only.
async fn upload_to_cluster(
    store: &ImageStore,
    record: &ImageRecord,
    args: &BuildArgs,
    progress: ProgressArgs,
) -> anyhow::Result<Vec<skiff_routes::images::ImageRecord>> {
    let names = args.tag.iter().map(|name| skiff_oci::ImageName::parse(name)).collect::<Result<_, _>>()?;
    let images = [(record.manifest.clone(), names)];

    let api = args.cluster.api()?;
    let step = progress.step("pushing to the cluster");
    api.upload_images(Arc::new(store.clone()), &images, push::counter(&step))
        .await
        .context("uploading the image to the cluster")
}

impl BuildArgs {
    fn options(&self) -> anyhow::Result<BuildOptions> {
        let arguments = self.build_arg.iter().map(|text| match text.split_once('=') {
            Some((name, value)) => Some((name.to_owned(), value.to_owned())),
            None => Some((text.clone(), std::env::var(text).ok()?)),
        });
        let arguments: BTreeMap<String, String> = arguments.flatten().collect();

        let source_date_epoch =
            arguments.get("SOURCE_DATE_EPOCH").cloned().or_else(|| std::env::var("SOURCE_DATE_EPOCH").ok());
        let source_date_epoch = source_date_epoch.filter(|text| !text.is_empty()).map(|text| {
            text.parse::<i64>()
                .with_context(|| format!("SOURCE_DATE_EPOCH={text} is not a number of seconds since 1970"))
        });

        let label = |text: &String| {
            let (name, value) = text.split_once('=').unwrap_or((text, ""));
            ensure!(!name.is_empty(), "--label {text:?} is not NAME=VALUE");
            Ok((name.to_owned(), value.to_owned()))
        };

        let dir = self.dir.to_string_lossy();
        let is_remote = !self.dir.exists() && (dir.contains("://") || dir.starts_with("git@"));
        ensure!(!is_remote, "a URL is not supported as the context: clone it, or pipe its archive to `skiff build -`");

        Ok(BuildOptions {
            context: self.dir.clone(),
            dockerfile: self.file.clone(),
            names: self.tag.clone(),
            arguments,
            target: self.target.clone().filter(|name| !name.is_empty()),
            no_cache: self.no_cache,
            no_cache_stages: self.no_cache_filter.clone(),
            no_network: self.network == "none",
            extra_hosts: self.add_host.concat(),
            shm_bytes: self.shm_size.unwrap_or(0),
            pull: self.pull,
            platform: self.platform.clone().filter(|name| !name.is_empty()),
            labels: self.label.iter().map(label).collect::<Result<_, _>>()?,
            secrets: self.secret.iter().map(|text| secret(text)).collect::<Result<_, _>>()?,
            source_date_epoch: source_date_epoch.transpose()?,
            docker_config: push::read_docker_config(None)?,
        })
    }
}

/// Parses and reads a secret: `id=NAME,src=FILE`, `id=NAME,env=VARIABLE`, or `id=VARIABLE`.
fn secret(text: &str) -> anyhow::Result<(String, Vec<u8>)> {
    use std::io::Read as _;
    let mut options: BTreeMap<&str, &str> = text.split(',').filter_map(|option| option.split_once('=')).collect();
    let id = options.remove("id").with_context(|| format!("--secret {text:?} has no name: id=NAME,src=FILE"))?;
    let source = options.remove("src").or_else(|| options.remove("source"));
    let variable = options.remove("env");

    // As in Docker, the ID alone names a variable, or else a file.
    let is_file = variable.is_none() && std::env::var_os(id).is_none() && std::path::Path::new(id).is_file();
    let origin = match options.remove("type") {
        Some("env") => (None, variable.or(source)),
        _ => (source.or(is_file.then_some(id)), variable),
    };

    let content = match origin {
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
    ensure!(options.is_empty(), "--secret {text:?}: only id, src and env are supported");
    Ok((id.to_owned(), content))
}

/// Prints progress to stderr, leaving stdout for the result. `pull` is the pull in progress.
fn print_event(event: BuildEvent<'_>, pull: &mut Option<PullStep>) {
    let mut out = std::io::stderr();
    // The build continues if stderr is closed.
    let _ = match event {
        BuildEvent::Step { stage, number, of: total, text } => {
            let text: String = sanitize(text).chars().take(INSTRUCTION_CHARS_MAX).collect();
            let stage = stage.map(|stage| format!("{stage} ")).unwrap_or_default();
            writeln!(out, "[{stage}{number}/{total}] {text}")
        }
        BuildEvent::Pulling { image } => {
            *pull = Some(PullStep::start(ProgressArgs::default(), image));
            Ok(())
        }
        BuildEvent::PullProgress(progress) => {
            if let Some(pull) = pull {
                pull.update(progress);
            }
            Ok(())
        }
        BuildEvent::PullEnded => {
            *pull = None;
            Ok(())
        }
        BuildEvent::Cached => writeln!(out, "  CACHED"),
        BuildEvent::Output(line) => out.write_all(&[b"  ", line, b"\n"].concat()),
        BuildEvent::Done { ms } => writeln!(out, "  DONE {:.1}s", ms as f64 / 1000.0),
        BuildEvent::Warning(text) => writeln!(out, "warning: {text}"),
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_secret_flag() {
        let dir = skiff_test_support::temp_dir("secret");
        let path = dir.path().join("secret");
        std::fs::write(&path, "s").unwrap();

        let check = |text: &str, expected: Result<(&str, &str), &str>| match (secret(text), expected) {
            (Ok(actual), Ok((id, content))) => {
                assert_eq!(actual, (id.to_owned(), content.as_bytes().to_vec()), "{text}")
            }
            (Err(error), Err(part)) => assert!(format!("{error:#}").contains(part), "{text}: {error:#}"),
            (actual, expected) => panic!("{text}: {actual:?}, expected {expected:?}"),
        };

        check(&format!("id=a,src={}", path.display()), Ok(("a", "s")));
        check(&format!("type=file,id=a,source={}", path.display()), Ok(("a", "s")));

        let name = std::env::var("CARGO_PKG_NAME").unwrap();
        check("id=a,env=CARGO_PKG_NAME", Ok(("a", &name)));
        check("id=CARGO_PKG_NAME", Ok(("CARGO_PKG_NAME", &name)));
        check("type=env,id=a,src=CARGO_PKG_NAME", Ok(("a", &name)));
        check("src=x", Err("no name"));
        check("id=a,src=/none", Err("/none"));
        check("id=a,env=CARGO_PKG_NAME,mode=1", Err("only id, src and env are supported"));
        check("id=NOT_SET_ANYWHERE", Err("is not set"));
    }
}
