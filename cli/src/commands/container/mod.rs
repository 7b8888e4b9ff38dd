//! `skiff container`: containers on this machine alone, with Docker's words. No server, no cluster and no daemon take part.
//!
//! Each container is a pod of the runtime, whose helper keeps it running, writes its log and knows how it ended; every command finds them again from what lies in
//! the data directory. `skiff logs` and `skiff exec` speak of the cluster's pods, as kubectl does, and so the words for this machine have one of their own before them.

mod end;
mod list;
mod network;
mod options;
mod place;
mod ports;
mod run;
mod streams;

use anyhow::Context as _;
use place::{CONTAINER, Place};
use skiff_pods::LogRange;
use skiff_runtime::{ExecSpec, Phase};
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::ExitCode;

const DATA_DIR: &str = "/var/lib/skiff/build";

/// Run containers on this machine alone, with Docker's words; no cluster takes part.
///
/// `skiff logs` and `skiff exec` are about pods of the cluster; `skiff container logs` and `skiff container exec` about what `skiff container run` started here.
/// Images are those of `skiff build`, and what registries have.
#[derive(clap::Args, Debug)]
pub struct ContainerArgs {
    #[command(subcommand)]
    verb: Verb,
    /// Where images and containers are kept: the same place as for `skiff build`
    #[arg(long, global = true, default_value = DATA_DIR)]
    data_dir: PathBuf,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    Run(Box<options::RunArgs>),
    /// List containers
    #[command(visible_alias = "ls")]
    Ps(PsArgs),
    /// Show what a container has said
    Logs {
        /// Go on until it ends
        #[arg(short, long)]
        follow: bool,
        /// Only the last lines
        #[arg(short = 'n', long)]
        tail: Option<usize>,
        /// With the time of each line
        #[arg(short, long)]
        timestamps: bool,
        name: String,
    },
    /// Run a command in a container that runs
    Exec {
        /// Pass stdin on
        #[arg(short, long)]
        interactive: bool,
        /// With a terminal
        #[arg(short, long)]
        tty: bool,
        /// NAME=VALUE; NAME alone takes it from the environment
        #[arg(short, long)]
        env: Vec<String>,
        /// Where it starts
        #[arg(short, long, default_value = "")]
        workdir: String,
        name: String,
        #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
        command: Vec<String>,
    },
    /// Ask containers to end, and end them when they take too long
    Stop(StopArgs),
    /// Remove containers with all that they wrote, but for volumes
    Rm(RmArgs),
    /// Leads ports of this machine to a container, until it ends
    #[command(hide = true)]
    Ports {
        to: IpAddr,
        pid: i32,
        published: Vec<ports::Published>,
    },
}

#[derive(clap::Args, Debug)]
pub struct PsArgs {
    /// Those that have ended, too
    #[arg(short, long)]
    all: bool,
    /// Nothing but names
    #[arg(short, long)]
    quiet: bool,
}

#[derive(clap::Args, Debug)]
pub struct StopArgs {
    /// How many seconds they have
    #[arg(short, long, default_value_t = 10)]
    time: u64,
    #[arg(required = true)]
    names: Vec<String>,
}

#[derive(clap::Args, Debug)]
pub struct RmArgs {
    /// Those that run, too
    #[arg(short, long)]
    force: bool,
    #[arg(required = true)]
    names: Vec<String>,
}

/// The verbs that mean nothing else to Skiff, and so need no `container` before them.
#[derive(clap::Subcommand, Debug)]
pub enum Short {
    /// Start a container on this machine alone (skiff container run)
    Run(Box<Placed<options::RunArgs>>),
    /// List those containers (skiff container ps)
    Ps(Placed<PsArgs>),
    /// End such containers (skiff container stop)
    Stop(Placed<StopArgs>),
    /// Remove such containers (skiff container rm)
    Rm(Placed<RmArgs>),
}

#[derive(clap::Args, Debug)]
pub struct Placed<T: clap::Args> {
    #[command(flatten)]
    args: T,
    /// Where images and containers are kept: the same place as for `skiff build`
    #[arg(long, default_value = DATA_DIR)]
    data_dir: PathBuf,
}

impl From<Short> for ContainerArgs {
    fn from(short: Short) -> ContainerArgs {
        let (verb, data_dir) = match short {
            Short::Run(placed) => (Verb::Run(Box::new(placed.args)), placed.data_dir),
            Short::Ps(placed) => (Verb::Ps(placed.args), placed.data_dir),
            Short::Stop(placed) => (Verb::Stop(placed.args), placed.data_dir),
            Short::Rm(placed) => (Verb::Rm(placed.args), placed.data_dir),
        };
        ContainerArgs { verb, data_dir }
    }
}

pub async fn run(args: ContainerArgs) -> anyhow::Result<ExitCode> {
    let place = || Place::open(&args.data_dir, &[]);
    match args.verb {
        Verb::Run(options) => return run::run(&args.data_dir, *options).await,
        Verb::Ports { to, pid, published } => ports::serve(&published, to, pid).await?,
        Verb::Ps(PsArgs { all, quiet }) => {
            let found = end::tidy(&place()?).await?;
            let shown: Vec<_> = found.iter().filter(|one| all || one.runs()).collect();
            match quiet {
                true => shown.iter().for_each(|one| tell!("{}", one.name())),
                false => tell!("{}", list::table(&shown, place::now_ms())),
            }
        }
        Verb::Logs { follow, tail, timestamps, name } => {
            let one = place()?.find(&name).await?;
            let range = LogRange { tail_lines: tail, timestamps, follow, ..LogRange::default() };
            let states = one.pod.watch();
            let lives = move || {
                let state = states.borrow();
                !state.gone && state.containers.iter().any(|c| c.id == CONTAINER && c.phase != Phase::Exited)
            };
            let mut log = skiff_pods::read_log(place::log(&one.pod), range, lives);
            while let Some(piece) = log.recv().await {
                super::kube::say_bytes(&piece.context("reading the container's log")?)?;
            }
        }
        Verb::Exec { interactive, tty, env, workdir, name, command } => {
            let one = place()?.find(&name).await?;
            let env = options::variables(&env)?;
            let window = super::kube::window();
            let spec = ExecSpec { container: CONTAINER.into(), args: command, env, cwd: workdir, tty, window };
            let mut session = one.pod.exec(spec, interactive).await?;
            streams::join(session.take_io(), interactive, tty).await?;
            return Ok(streams::code(session.wait().await?));
        }
        Verb::Stop(StopArgs { time, names }) => {
            let place = place()?;
            for name in &names {
                end::stop(&place.find(name).await?, time).await?;
                tell!("{name}");
            }
        }
        Verb::Rm(RmArgs { force, names }) => {
            let place = place()?;
            for name in &names {
                end::remove(&place, &place.find(name).await?, force).await?;
                tell!("{name}");
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}
