//! The commands and how each is run.

use crate::commands::{bench, build, container, demo, kube, run, store, up};
use crate::data_dir;
use crate::process::{block_on, block_on_this_thread, go_along, go_first, log_to_stderr};
use crate::workload::{load, web};
use anyhow::Context as _;
use clap::{Parser, Subcommand};
use skiff_runtime::cgroup::handover;
use std::process::ExitCode;

/// A container orchestrator that speaks the Kubernetes API, in one binary.
#[derive(Parser)]
#[command(name = "skiff", version = env!("SKIFF_VERSION"), propagate_version = true)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Subcommand)]
pub(crate) enum Command {
    Demo(demo::DemoArgs),
    Up(up::UpArgs),
    Down(up::DownArgs),
    Status(up::StatusArgs),
    Server(Box<run::ServerArgs>),
    Agent(Box<run::AgentArgs>),
    NodeShutdown(crate::agent::shutdown::ShutdownArgs),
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
    #[command(hide = true)]
    Bench(bench::BenchArgs),
    #[command(hide = true)]
    Web(web::WebArgs),
    #[command(hide = true)]
    Load(load::LoadArgs),
    #[command(flatten)]
    Kube(kube::Verb),
}

/// Reads the command line and runs the command.
pub fn run() -> anyhow::Result<ExitCode> {
    crate::secrets::leave_the_arguments().context("beginning again, with the token in the environment")?;
    let cli = Cli::parse();
    crate::secrets::leave_the_environment();
    match cli.command {
        Command::Server(args) => {
            // Whatever a server writes is its own: keys, every object, images.
            nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o077));
            log_to_stderr();
            restore_cgroup_limits();
            go_first();
            let options = args.options()?;
            data_dir::open_server(&options.data_dir, options.agent)?;
            block_on(2, crate::server::run(options))?;
        }
        Command::Agent(args) => {
            // What containers share with their host has the modes that are asked for; what the agent keeps for itself says so.
            nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
            log_to_stderr();
            restore_cgroup_limits();
            go_along();
            let options = args.options()?;
            data_dir::open_agent(&options.data_dir)?;
            block_on(2, crate::agent::run(options))?;
        }
        Command::NodeShutdown(args) => crate::agent::shutdown::ask(&args)?,
        Command::ReleaseCgroup => handover::release()?,
        Command::Build(args) => return block_on(2, build::run(args)),
        Command::Container(args) => return block_on(2, container::run(args)),
        Command::Short(verb) => return block_on(2, container::run(verb.into())),
        // Before any thread exists: it makes namespaces for itself.
        Command::LocalSupervisor { spec } => skiff_local::supervisor_main(&spec)?,
        Command::Store(args) => return store::run(args),
        Command::Demo(args) => return block_on(2, demo::run(args)),
        Command::Bench(args) => return block_on(2, bench::run(args)),
        Command::Up(args) => return block_on(1, up::up(args)),
        Command::Down(args) => return block_on(1, up::down(args)),
        Command::Status(args) => return block_on(1, up::status(args)),
        Command::DemoImage => block_on(1, crate::workload::image::hand_in(&crate::client::Api::from_environment()?))?,
        Command::Web(args) => block_on_this_thread(web::run(args))?,
        Command::Load(args) => block_on_this_thread(load::run(args))?,
        Command::Kube(verb) => return block_on(1, kube::run(verb)),
    }
    Ok(ExitCode::SUCCESS)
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
