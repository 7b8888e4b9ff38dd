//! The definition and dispatch of the full binary's commands.

use crate::commands::{
    agent, bench, builder, check_objects, container, demo, down, install, load, recover, server, start_empty, store,
    uninstall, up, web,
};
use crate::flags::service::{AgentArgs, ServerArgs};
use crate::this_machine::ThisMachine;
use anyhow::Context as _;
use clap::Subcommand;
use skiff_cluster::{cli, help};
use skiff_daemon::process::{block_on, block_on_this_thread};
use skiff_operations::service::config_file;
use skiff_runtime::cgroup::handover;
use std::process::ExitCode;

#[derive(Subcommand)]
enum Command {
    Demo(demo::DemoArgs),
    Up(up::UpArgs),
    Down(down::DownArgs),
    Server(Box<ServerArgs>),
    Agent(Box<AgentArgs>),
    Install(Box<install::InstallArgs>),
    Uninstall(uninstall::UninstallArgs),
    Recover(recover::RecoverArgs),
    StartEmpty(start_empty::StartEmptyArgs),
    NodeShutdown(skiff_node::pods::shutdown::ShutdownArgs),
    /// Let systemd restart a unit whose cgroup holds pods of a release before 0.2 (for ExecStopPost)
    #[command(hide = true)]
    ReleaseCgroup,
    Builder(builder::BuilderArgs),
    Container(container::ContainerArgs),
    #[command(flatten)]
    Short(container::ContainerShortcut),
    Store(store::StoreArgs),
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
    Cluster(Box<cli::Command>),
}

pub(crate) fn command() -> clap::Command {
    cli::complete(Command::augment_subcommands(cli::root()), &ThisMachine)
}

/// Parses the command line and runs the command.
pub fn run() -> anyhow::Result<ExitCode> {
    crate::secrets::move_secrets_to_env().context("re-executing with the token in the environment")?;
    let root = command();
    let arguments = config_file::complete(&root, cli::arguments())?;
    skiff_daemon::debug::set_arguments(&arguments);

    let wants_summary = arguments.iter().any(|argument| argument == "-h");
    let root = if wants_summary { help::with_short_summaries(root) } else { root };
    let root = help::with_essentials(root, &arguments);
    let matches = root.get_matches_from(container::resolve_short_help(arguments));
    let parsed = cli::parse(&matches);
    crate::secrets::clear_secrets_from_env();

    match parsed {
        Command::Server(args) => server::run(*args, &matches)?,
        Command::Agent(args) => agent::run(*args)?,
        Command::Install(args) => return block_on(1, install::run(*args, &matches)),
        Command::Uninstall(args) => return block_on(1, uninstall::run(args)),
        Command::Recover(args) => return block_on(1, recover::run(args)),
        Command::StartEmpty(args) => start_empty::run(&args)?,
        Command::NodeShutdown(args) => skiff_node::pods::shutdown::request(&args)?,
        Command::ReleaseCgroup => handover::release()?,
        Command::Builder(args) => return block_on(1, async { builder::run(args) }),
        Command::Container(args) => return block_on(2, container::run(args)),
        Command::Short(verb) => return block_on(2, container::run(verb.into())),
        // This must run before any thread is spawned, because it creates namespaces.
        Command::LocalSupervisor { spec } => skiff_local::supervisor_main(&spec)?,
        Command::Store(args) => return store::run(args),
        Command::Demo(args) => return block_on(2, demo::run(args)),
        Command::Bench { arguments } => bench::run(&arguments)?,
        Command::Up(args) => return block_on(1, up::run(args)),
        Command::Down(args) => return block_on(1, down::run(args)),
        Command::CheckObjects => check_objects::run()?,
        Command::DemoImage => block_on(1, crate::demo_image::upload(&skiff_client::Api::from_environment()?))?,
        Command::Web(args) => block_on_this_thread(web::run(args))?,
        Command::Load(args) => block_on_this_thread(load::run(args))?,
        Command::Cluster(parsed) => return block_on(parsed.threads(), parsed.run(&ThisMachine, command)),
    }
    Ok(ExitCode::SUCCESS)
}
