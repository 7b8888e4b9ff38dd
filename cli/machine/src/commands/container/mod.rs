//! `skiff container`: Docker-style commands for standalone containers, without a server, cluster or daemon.
//!
//! Each container is a runtime pod, whose helper supervises it, writes its log and records its exit. Every command
//! rediscovers containers from the data directory. The `container` prefix is needed because `skiff logs` and `skiff
//! exec` refer to cluster pods, as in kubectl.

mod isolation;
mod late_flags;
mod list;
mod options;
mod ports;
mod remove;
mod restart;
mod run;
mod streams;
mod volumes;

use crate::containers::host::{self, CONTAINER, ContainerHost};
use anyhow::Context as _;
use skiff_pods::LogRange;
use skiff_runtime::{ExecSpec, Phase};
use std::ffi::OsString;
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::ExitCode;

const DATA_DIR: &str = "/var/lib/skiff/build";

/// Run standalone containers on this machine with Docker-style commands, without a cluster.
///
/// `skiff logs` and `skiff exec` apply to cluster pods; `skiff container logs` and `skiff container exec` apply to
/// containers from `skiff container run`. Images come from `skiff build` or a registry.
#[derive(clap::Args, Debug)]
pub struct ContainerArgs {
    #[command(subcommand)]
    verb: Verb,
    /// Directory for images and containers, shared with `skiff build`
    #[arg(long, global = true, default_value = DATA_DIR)]
    data_dir: PathBuf,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    Run(Box<options::RunArgs>),
    /// List containers
    #[command(visible_alias = "ls")]
    Ps(PsArgs),
    /// Print the logs of a container
    Logs {
        /// Follow the log until the container exits
        #[arg(short, long)]
        follow: bool,
        /// Number of lines to show from the end of the log
        #[arg(short = 'n', long)]
        tail: Option<usize>,
        /// Show timestamps
        #[arg(short, long)]
        timestamps: bool,
        name: String,
    },
    /// Run a command in a running container
    Exec {
        /// Pass stdin to the command
        #[arg(short, long)]
        interactive: bool,
        /// Allocate a TTY
        #[arg(short, long)]
        tty: bool,
        /// Set an environment variable, as NAME=VALUE; NAME alone copies the current value
        #[arg(short, long)]
        env: Vec<String>,
        /// Working directory in the container
        #[arg(short, long, default_value = "")]
        workdir: String,
        name: String,
        #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
        command: Vec<String>,
    },
    /// Stop containers, killing them after a timeout
    Stop(StopArgs),
    /// Remove containers and their files, except named volumes
    Rm(RmArgs),
    /// Forward host ports to a container until it exits
    #[command(hide = true)]
    Ports {
        to: IpAddr,
        pid: i32,
        published: Vec<ports::PublishedPort>,
    },
    /// Restart a container as its policy requires
    #[command(hide = true)]
    Supervise {
        name: String,
        policy: restart::Policy,
    },
}

#[derive(clap::Args, Debug)]
pub struct PsArgs {
    /// Include stopped containers
    #[arg(short, long)]
    all: bool,
    /// Print only names
    #[arg(short, long, conflicts_with = "output")]
    quiet: bool,
    #[command(flatten)]
    output: skiff_console::print::JsonArgs,
}

#[derive(clap::Args, Debug)]
pub struct StopArgs {
    /// Seconds to wait before killing the containers; -1 for no limit [default: their --stop-timeout, or 10]
    #[arg(short, long, alias = "timeout", allow_negative_numbers = true)]
    time: Option<i64>,
    #[arg(required = true)]
    names: Vec<String>,
}

#[derive(clap::Args, Debug)]
pub struct RmArgs {
    /// Remove running containers too
    #[arg(short, long)]
    force: bool,
    /// Accepted as in Docker; anonymous volumes are always removed
    #[arg(short, long, hide = true)]
    volumes: bool,
    #[arg(required = true)]
    names: Vec<String>,
}

/// Subcommands that are unambiguous without the `container` prefix.
#[derive(clap::Subcommand, Debug)]
pub enum ContainerShortcut {
    /// Run a standalone container on this machine (skiff container run)
    Run(Box<WithDataDir<options::RunArgs>>),
    /// List standalone containers (skiff container ps)
    Ps(WithDataDir<PsArgs>),
    /// Stop standalone containers (skiff container stop)
    Stop(WithDataDir<StopArgs>),
    /// Remove standalone containers (skiff container rm)
    Rm(WithDataDir<RmArgs>),
}

#[derive(clap::Args, Debug)]
pub struct WithDataDir<T: clap::Args> {
    /// Directory for images and containers, shared with `skiff build`
    #[arg(long, default_value = DATA_DIR)]
    data_dir: PathBuf,
    #[command(flatten)]
    args: T,
}

impl From<ContainerShortcut> for ContainerArgs {
    fn from(shortcut: ContainerShortcut) -> ContainerArgs {
        let (verb, data_dir) = match shortcut {
            ContainerShortcut::Run(command) => (Verb::Run(Box::new(command.args)), command.data_dir),
            ContainerShortcut::Ps(command) => (Verb::Ps(command.args), command.data_dir),
            ContainerShortcut::Stop(command) => (Verb::Stop(command.args), command.data_dir),
            ContainerShortcut::Rm(command) => (Verb::Rm(command.args), command.data_dir),
        };
        ContainerArgs { verb, data_dir }
    }
}

/// `run -h` takes a host name, as in Docker. Without one, it prints the help like any other command's.
pub fn resolve_short_help(mut arguments: Vec<OsString>) -> Vec<OsString> {
    let is_help =
        [&["run", "-h"][..], &["container", "run", "-h"]].iter().any(|words| arguments.iter().skip(1).eq(*words));
    if let Some(last) = arguments.last_mut().filter(|_| is_help) {
        *last = "--help".into();
    }
    arguments
}

pub async fn run(args: ContainerArgs) -> anyhow::Result<ExitCode> {
    let open_host = || {
        let host = ContainerHost::open(&args.data_dir, &[])?;
        // A supervisor runs as long as its container, and would keep builds from freeing their cache.
        host.runtime.images().allow_collection()?;
        anyhow::Ok(host)
    };

    match args.verb {
        Verb::Run(options) => return run::run(&args.data_dir, *options).await,
        Verb::Ports { to, pid, published } => ports::serve(&published, to, pid).await?,
        Verb::Supervise { name, policy } => {
            let host = open_host()?;
            restart::supervise(&host, host.find(&name).await?, policy).await?;
        }
        Verb::Ps(PsArgs { all, quiet, output }) => {
            let containers = remove::prune_and_list(&open_host()?).await?;
            let visible: Vec<_> = containers.iter().filter(|container| all || container.is_running()).collect();
            if quiet {
                for container in &visible {
                    outln!("{}", container.name());
                }
            } else {
                output.print(&list::json(&visible), || list::table(&visible, host::now_ms()) + "\n")?;
            }
        }
        Verb::Logs { follow, tail, timestamps, name } => {
            let container = open_host()?.find(&name).await?;
            let range = LogRange { tail_lines: tail, timestamps, follow, ..LogRange::default() };
            let states = container.pod.watch();
            let is_running = move || {
                let pod = states.borrow();
                !pod.gone && pod.containers.iter().any(|state| state.id == CONTAINER && state.phase != Phase::Exited)
            };

            let mut log = skiff_pods::read_log(host::log(&container.pod), range, is_running);
            while let Some(chunk) = log.recv().await {
                skiff_console::print::print_bytes(&chunk.context("reading the container's log")?)?;
            }
        }
        Verb::Exec { interactive, tty, env, workdir, name, command } => {
            let container = open_host()?.find(&name).await?;
            let env = options::variables(&env)?;
            let window = skiff_console::terminal::size();
            let spec = ExecSpec { container: CONTAINER.into(), args: command, env, cwd: workdir, tty, window };

            let mut session = container.pod.exec(spec, interactive).await?;
            streams::join(session.take_io(), interactive, tty).await?;
            return Ok(streams::code(session.wait().await?));
        }
        Verb::Stop(StopArgs { time, names }) => {
            let host = open_host()?;
            for name in &names {
                remove::stop(&host, name, time).await?;
                outln!("{name}");
            }
        }
        Verb::Rm(RmArgs { force, names, volumes: _ }) => {
            let host = open_host()?;
            for name in &names {
                remove::remove(&host, &host.find(name).await?, force).await?;
                outln!("{name}");
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}
