//! The commands and how each is run.

use crate::commands::{build, container, demo, kube, run, store, up};
use crate::data_dir;
use crate::workload::{load, web};
use anyhow::Context as _;
use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use skiff_daemon::process::{block_on, block_on_this_thread, go_along, go_first, log_to_stderr};
use skiff_runtime::cgroup::handover;
use std::process::ExitCode;

/// A container orchestrator that speaks the Kubernetes API, in one binary.
#[derive(Parser)]
#[command(name = "skiff", version = skiff_daemon::process::version(), propagate_version = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    Demo(demo::DemoArgs),
    Up(up::UpArgs),
    Down(up::DownArgs),
    Status(up::StatusArgs),
    Server(Box<run::ServerArgs>),
    Agent(Box<run::AgentArgs>),
    NodeShutdown(skiff_node::shutdown::ShutdownArgs),
    /// Let systemd restart a unit whose cgroup holds pods of a release before 0.2 (for ExecStopPost)
    #[command(hide = true)]
    ReleaseCgroup,
    Build(build::BuildArgs),
    Container(container::ContainerArgs),
    #[command(flatten)]
    Short(container::Short),
    Store(store::StoreArgs),
    /// The local cluster's first process
    #[command(hide = true)]
    LocalSupervisor {
        spec: std::path::PathBuf,
    },
    /// Hand the demo's image to the cluster of the current kubeconfig
    #[command(hide = true)]
    DemoImage,
    /// Run the separate skiff-bench binary against this one
    #[command(hide = true, disable_help_flag = true)]
    Bench {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<std::ffi::OsString>,
    },
    #[command(hide = true)]
    Web(web::WebArgs),
    #[command(hide = true)]
    Load(load::LoadArgs),
    #[command(flatten)]
    Kube(kube::Verb),
}

pub(crate) fn command() -> clap::Command {
    crate::help::with_examples(Cli::command(), "skiff")
}

/// Reads the command line and runs the command.
pub fn run() -> anyhow::Result<ExitCode> {
    crate::secrets::leave_the_arguments().context("beginning again, with the token in the environment")?;
    let matches = command().get_matches();
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.format(&mut Cli::command()).exit());
    crate::secrets::leave_the_environment();
    match cli.command {
        Command::Server(args) => {
            // Whatever a server writes is its own: keys, every object, images.
            nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o077));
            log_to_stderr();
            restore_cgroup_limits();
            go_first();
            let options = args.options(matches.subcommand_matches("server").unwrap_or(&matches))?;
            data_dir::open_server(&options.data_dir, options.agent_flags.is_some())?;
            block_on(2, skiff_server::run(options))?;
        }
        Command::Agent(args) => {
            // What containers share with their host has the modes that are asked for; what the agent keeps for itself says so.
            nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
            log_to_stderr();
            restore_cgroup_limits();
            go_along();
            let options = args.options()?;
            data_dir::open_agent(&options.data_dir)?;
            block_on(2, skiff_node::run(options))?;
        }
        Command::NodeShutdown(args) => skiff_node::shutdown::ask(&args)?,
        Command::ReleaseCgroup => handover::release()?,
        Command::Build(args) => return block_on(2, build::run(args)),
        Command::Container(args) => return block_on(2, container::run(args)),
        Command::Short(verb) => return block_on(2, container::run(verb.into())),
        // Before any thread exists: it makes namespaces for itself.
        Command::LocalSupervisor { spec } => skiff_local::supervisor_main(&spec)?,
        Command::Store(args) => return store::run(args),
        Command::Demo(args) => return block_on(2, demo::run(args)),
        Command::Bench { arguments } => exec_bench(&arguments)?,
        Command::Up(args) => return block_on(1, up::up(args)),
        Command::Down(args) => return block_on(1, up::down(args)),
        Command::Status(args) => return block_on(1, up::status(args)),
        Command::DemoImage => block_on(1, crate::workload::image::hand_in(&skiff_client::Api::from_environment()?))?,
        Command::Web(args) => block_on_this_thread(web::run(args))?,
        Command::Load(args) => block_on_this_thread(load::run(args))?,
        Command::Kube(verb) => return block_on(1, kube::run(verb)),
    }
    Ok(ExitCode::SUCCESS)
}

/// Replaces this process with `skiff-bench`, found beside this binary or on the `PATH`.
fn exec_bench(arguments: &[std::ffi::OsString]) -> anyhow::Result<()> {
    use std::os::unix::process::CommandExt as _;
    let skiff = std::env::current_exe().context("finding this binary")?;
    let bench = Some(skiff.with_file_name("skiff-bench")).filter(|path| path.exists());
    let error = std::process::Command::new(bench.unwrap_or("skiff-bench".into()))
        .arg("--skiff")
        .arg(skiff)
        .args(arguments)
        .exec();
    Err(error).context("benchmarks are a separate program; build it with `cargo build --release -p skiff-bench` and put it beside skiff")
}

/// Undoes `skiff release-cgroup`. A failure does not stop the service, which the same pods need.
fn restore_cgroup_limits() {
    match handover::restore() {
        Ok(true) => tracing::info!("restored the resource limits of pods that an older release started"),
        Ok(false) => {}
        Err(error) => {
            tracing::error!("pods that an older release started have no resource limits; recreate them: {error}")
        }
    }
}
