//! Top-level command-line definition and subcommand dispatch.

use crate::commands::{
    admin, backup, build, builder, compose, container, dashboard, demo, hosts, install, kube, recover, run, service,
    shared, start_empty, status, store, up,
};
use crate::data_dir;
use crate::missing_data::{ExpectedData, Service};
use crate::workload::{load, web};
use anyhow::Context as _;
use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use skiff_daemon::process::{block_on, block_on_this_thread, raise_priority, reset_priority};
use skiff_runtime::cgroup::handover;
use std::process::ExitCode;

/// The exit code of clap for a command line that it rejects.
const USAGE_ERROR: u8 = 2;

/// A Kubernetes-compatible container orchestrator in a single binary.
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
    Status(status::StatusArgs),
    Dashboard(dashboard::DashboardArgs),
    Server(Box<run::ServerArgs>),
    Agent(Box<run::AgentArgs>),
    Cluster(Box<hosts::Options>),
    Install(Box<install::InstallArgs>),
    Uninstall(install::UninstallArgs),
    Backup(backup::BackupArgs),
    Recover(recover::RecoverArgs),
    StartEmpty(start_empty::StartEmptyArgs),
    NodeShutdown(skiff_node::pods::shutdown::ShutdownArgs),
    /// Let systemd restart a unit whose cgroup holds pods of a release before 0.2 (for ExecStopPost)
    #[command(hide = true)]
    ReleaseCgroup,
    Build(Box<build::BuildArgs>),
    Builder(builder::BuilderArgs),
    Compose(Box<compose::ComposeArgs>),
    Container(container::ContainerArgs),
    #[command(flatten)]
    Short(container::ContainerShortcut),
    Store(store::StoreArgs),
    /// Print this binary's version
    Version,
    /// Print a shell completion script
    Completion {
        shell: clap_complete::Shell,
    },
    /// Write a man page for each command into a folder
    #[command(hide = true)]
    ManPages {
        dir: std::path::PathBuf,
    },
    /// Run the supervisor process of a local cluster
    #[command(hide = true)]
    LocalSupervisor {
        spec: std::path::PathBuf,
    },
    /// Read objects as JSON lines, and print those that this binary would reject or not serve (for skiff upgrade)
    #[command(hide = true)]
    CheckObjects,
    /// Upload the demo image to the cluster of the current kubeconfig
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
    #[command(flatten)]
    Admin(admin::Verb),
}

pub(crate) fn command() -> clap::Command {
    let root = crate::kubectl_habits::with_listing_flags(Cli::command(), "");
    crate::help::with_examples(crate::help::with_groups(root), "skiff")
}

/// Parses the command line and runs the command.
pub fn run() -> anyhow::Result<ExitCode> {
    crate::secrets::move_secrets_to_env().context("re-executing with the token in the environment")?;
    let root = command();
    let arguments = shared::move_leading_flags(std::env::args_os().collect());
    if let Some(error) = crate::kubectl_habits::redirect(&arguments) {
        eprintln!("{error}");
        return Ok(ExitCode::from(USAGE_ERROR));
    }

    let arguments = crate::config_file::complete(&root, arguments)?;
    skiff_daemon::debug::set_arguments(&arguments);

    let wants_summary = arguments.iter().any(|argument| argument == "-h");
    let root = if wants_summary { crate::help::with_short_summaries(root) } else { root };
    let matches = root.get_matches_from(container::resolve_short_help(arguments));
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.format(&mut Cli::command()).exit());
    crate::secrets::clear_secrets_from_env();

    match cli.command {
        Command::Server(args) => {
            // All server files are private: keys, objects and images.
            nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o077));
            skiff_daemon::log::init();
            restore_cgroup_limits();
            raise_priority();

            let data = wait_for_data(args.data())?;
            let options = args.options(matches.subcommand_matches("server").unwrap_or(&matches))?;
            data_dir::open_server(&options.data_dir, options.agent_flags.is_some())?;
            block_on(2, data.record_during(skiff_server::run(options)))?;
        }
        Command::Agent(args) => {
            // Files shared with containers get their requested modes; the agent sets private modes explicitly on its
            // state.
            nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
            skiff_daemon::log::init();
            restore_cgroup_limits();
            reset_priority();

            let data = wait_for_data(args.data())?;
            let options = args.options()?;
            data_dir::open_agent(&options.data_dir)?;
            block_on(2, data.record_during(skiff_node::run(options)))?;
        }
        Command::Cluster(args) => return block_on(1, hosts::run(*args)),
        Command::Install(args) => return block_on(1, install::install(*args, &matches)),
        Command::Uninstall(args) => return block_on(1, install::uninstall(args)),
        Command::Backup(args) => return block_on(2, backup::run(args)),
        Command::Recover(args) => return block_on(1, recover::run(args)),
        Command::StartEmpty(args) => start_empty::run(&args)?,
        Command::NodeShutdown(args) => skiff_node::pods::shutdown::request(&args)?,
        Command::ReleaseCgroup => handover::release()?,
        Command::Builder(args) => return block_on(1, async { builder::run(args) }),
        Command::Build(args) => return block_on(2, build::run(*args)),
        Command::Compose(args) => return block_on(1, compose::run(*args)),
        Command::Container(args) => return block_on(2, container::run(args)),
        Command::Short(verb) => return block_on(2, container::run(verb.into())),
        // This must run before any thread is spawned, because it creates namespaces.
        Command::LocalSupervisor { spec } => skiff_local::supervisor_main(&spec)?,
        Command::Store(args) => return store::run(args),
        Command::Version => outln!("skiff {}", skiff_daemon::process::version()),
        Command::Completion { shell } => print_completion(shell)?,
        Command::ManPages { dir } => clap_mangen::generate_to(command(), dir).context("writing the man pages")?,
        Command::Demo(args) => return block_on(2, demo::run(args)),
        Command::Bench { arguments } => exec_bench(&arguments)?,
        Command::Up(args) => return block_on(1, up::up(args)),
        Command::Down(args) => return block_on(1, up::down(args)),
        Command::Status(args) => return block_on(1, status::status(args)),
        Command::Dashboard(args) => return block_on(2, dashboard::run(args)),
        Command::CheckObjects => admin::upgrade::object_rules::run()?,
        Command::DemoImage => block_on(1, crate::workload::image::upload(&skiff_client::Api::from_environment()?))?,
        Command::Web(args) => block_on_this_thread(web::run(args))?,
        Command::Load(args) => block_on_this_thread(load::run(args))?,
        Command::Kube(verb) => return block_on(1, kube::run(verb)),
        Command::Admin(verb) => return block_on(1, admin::run(verb)),
    }
    Ok(ExitCode::SUCCESS)
}

/// Call it before the options are resolved, because some of them come from the data directory.
fn wait_for_data((service, data_dir): (Service, &std::path::Path)) -> anyhow::Result<ExpectedData> {
    let is_installed = service::data_location::is_installed(data_dir);
    let data = ExpectedData { service, data_dir: data_dir.to_owned(), is_installed };
    data.wait()?;
    Ok(data)
}

fn print_completion(shell: clap_complete::Shell) -> anyhow::Result<()> {
    // Buffered, because the generator panics when it cannot write.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command(), "skiff", &mut script);
    shared::print_bytes(&script)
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

/// Undoes `skiff release-cgroup`. A failure is not fatal, because those pods still need the service.
fn restore_cgroup_limits() {
    match handover::restore() {
        Ok(true) => tracing::info!("restored the resource limits of pods that an older release started"),
        Ok(false) => {}
        Err(error) => {
            tracing::error!("pods that an older release started have no resource limits; recreate them: {error}")
        }
    }
}
