//! The definition and dispatch of the cluster commands, and the steps that both entry points share.

use crate::commands::{
    alerts, apply, backup, build, ca, cluster, compose, dashboard, delete, describe, diff, dns, doctor, drain, drill,
    exec, explain, gateway, get, history, image, kubeconfig, log_level, logs, member, policy, port_forward, rebalance,
    reboot, scale, secrets_encrypt, status, storage, timeline, token, token_key, uncordon, upgrade, usage, volume,
};
use crate::machine::{Machine, Pending};
use crate::{docker_habits, help, kubectl_habits};
use anyhow::Context as _;
use skiff_console::print::print_bytes;
use skiff_operations::connection::move_leading_flags;
use skiff_operations::errors::exit_code;
use std::ffi::OsString;
use std::future::ready;
use std::process::ExitCode;

/// The exit code of clap for a command line that it rejects.
const USAGE_ERROR: i32 = 2;

#[derive(clap::Subcommand)]
pub enum Command {
    Status(status::StatusArgs),
    Dashboard(dashboard::DashboardArgs),
    Cluster(Box<cluster::Options>),
    Backup(backup::BackupArgs),
    Build(Box<build::BuildArgs>),
    Compose(Box<compose::ComposeArgs>),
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
    Apply(apply::Options),
    Diff(diff::Options),
    Get(get::Options),
    Describe(describe::Options),
    Delete(delete::Options),
    Explain(explain::Options),
    Logs(logs::Options),
    Exec(exec::Options),
    PortForward(port_forward::Options),
    Scale(scale::Options),
    Drill(drill::Options),
    History(history::Options),
    Usage(usage::Options),
    Timeline(timeline::Options),
    Doctor(doctor::Options),
    Alerts(alerts::Options),
    Dns(dns::Options),
    LogLevel(log_level::Options),
    Rebalance(rebalance::Options),
    Image(image::Options),
    Gateway(gateway::Options),
    Member(member::Options),
    Policy(policy::Options),
    Token(token::Options),
    TokenKey(token_key::Options),
    #[command(alias = "sealing")]
    SecretsEncrypt(secrets_encrypt::Options),
    Ca(ca::Options),
    Kubeconfig(kubeconfig::Options),
    Upgrade(upgrade::Options),
    Reboot(reboot::Options),
    Drain(drain::Options),
    Uncordon(uncordon::Options),
    Volume(volume::Options),
    Storage(storage::Options),
}

impl Command {
    /// The number of worker threads that it needs.
    pub fn threads(&self) -> usize {
        if matches!(self, Command::Backup(_) | Command::Build(_) | Command::Dashboard(_)) { 2 } else { 1 }
    }

    /// `root` defines the binary's whole command line.
    pub fn run(self, machine: &dyn Machine, root: fn() -> clap::Command) -> Pending<'_, ExitCode> {
        match self {
            Command::Status(args) => Box::pin(status::run(args, machine)),
            Command::Dashboard(args) => Box::pin(dashboard::run(args)),
            Command::Cluster(options) => Box::pin(cluster::run(*options, machine)),
            Command::Backup(args) => Box::pin(backup::run(args, machine)),
            Command::Build(args) => Box::pin(build::run(*args, machine)),
            Command::Compose(args) => Box::pin(compose::run(*args, machine)),
            Command::Version => {
                outln!("skiff {}", skiff_base::version::version());
                finished(Ok(()))
            }
            Command::Completion { shell } => finished(print_completion(shell, root())),
            Command::ManPages { dir } => {
                finished(clap_mangen::generate_to(root(), dir).context("writing the man pages"))
            }
            Command::Apply(options) => as_kubectl(Box::pin(apply::run(options))),
            Command::Diff(options) => as_kubectl(Box::pin(diff::run(options))),
            Command::Get(options) => as_kubectl(Box::pin(get::run(options))),
            Command::Describe(options) => as_kubectl(Box::pin(describe::run(options))),
            Command::Delete(options) => as_kubectl(Box::pin(delete::run(options))),
            Command::Explain(options) => as_kubectl(Box::pin(explain::run(options))),
            Command::Logs(options) => as_kubectl(Box::pin(logs::run(options))),
            Command::Exec(options) => as_kubectl(Box::pin(exec::run(options))),
            Command::PortForward(options) => as_kubectl(Box::pin(port_forward::run(options))),
            Command::Scale(options) => as_kubectl(Box::pin(scale::run(options))),
            Command::Drill(options) => as_kubectl(Box::pin(drill::run(options))),
            Command::History(options) => as_kubectl(Box::pin(history::run(options))),
            Command::Usage(options) => as_kubectl(Box::pin(usage::run(options))),
            Command::Timeline(options) => as_kubectl(Box::pin(timeline::run(options))),
            Command::Doctor(options) => as_kubectl(Box::pin(doctor::run(options, machine))),
            Command::Alerts(options) => as_kubectl(Box::pin(alerts::run(options))),
            Command::Dns(options) => as_kubectl(Box::pin(dns::run(options))),
            Command::LogLevel(options) => as_kubectl(Box::pin(log_level::run(options))),
            Command::Rebalance(options) => as_kubectl(Box::pin(rebalance::run(options))),
            Command::Image(options) => as_kubectl(Box::pin(image::run(options, machine))),
            Command::Gateway(options) => as_kubectl(Box::pin(gateway::run(options))),
            Command::Member(options) => as_kubectl(Box::pin(member::run(options))),
            Command::Policy(options) => as_kubectl(Box::pin(policy::run(options))),
            Command::Token(options) => as_kubectl(Box::pin(token::run(options))),
            Command::TokenKey(options) => as_kubectl(Box::pin(token_key::run(options))),
            Command::SecretsEncrypt(options) => as_kubectl(Box::pin(secrets_encrypt::run(options))),
            Command::Ca(options) => as_kubectl(Box::pin(ca::run(options))),
            Command::Kubeconfig(options) => as_kubectl(Box::pin(kubeconfig::run(options))),
            Command::Upgrade(options) => as_kubectl(Box::pin(upgrade::run(options))),
            Command::Reboot(options) => as_kubectl(Box::pin(reboot::run(options))),
            Command::Drain(options) => as_kubectl(Box::pin(drain::run(options))),
            Command::Uncordon(options) => as_kubectl(Box::pin(uncordon::run(options))),
            Command::Volume(options) => as_kubectl(Box::pin(volume::run(options))),
            Command::Storage(options) => as_kubectl(Box::pin(storage::run(options, machine))),
        }
    }
}

fn finished(result: anyhow::Result<()>) -> Pending<'static, ExitCode> {
    Box::pin(ready(result.map(|()| ExitCode::SUCCESS)))
}

/// Prints the command's error in kubectl's format.
fn as_kubectl(command: Pending<'_, ExitCode>) -> Pending<'_, ExitCode> {
    Box::pin(async move { Ok(exit_code(command.await)) })
}

fn print_completion(shell: clap_complete::Shell, mut root: clap::Command) -> anyhow::Result<()> {
    // Buffered, because the generator panics when it cannot write.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut root, "skiff", &mut script);
    print_bytes(&script)
}

/// The command line, without any commands.
pub fn root() -> clap::Command {
    clap::Command::new("skiff")
        .version(skiff_base::version::version())
        .propagate_version(true)
        .subcommand_required(true)
        .arg_required_else_help(true)
}

/// Adds the help and the flags that are not derived to a command line that has all its commands.
pub fn complete(root: clap::Command, machine: &dyn Machine) -> clap::Command {
    let root = root.about("A Kubernetes-compatible container orchestrator in a single binary").long_about(None);
    let root = root.mut_subcommand("cluster", |command| cluster::with_install_flags(command, machine));
    help::with_examples(help::with_groups(kubectl_habits::with_listing_flags(root, "")), "skiff")
}

/// Returns the process's arguments, with the command first. Prints a hint if that is one of Docker's, and exits if it
/// is one of kubectl's.
pub fn arguments() -> Vec<OsString> {
    let arguments = move_leading_flags(std::env::args_os().collect());
    if let Some(hint) = docker_habits::hint(&arguments).filter(|_| docker_habits::is_in_project()) {
        eprintln!("{hint}");
    }

    if let Some(error) = kubectl_habits::redirect(&arguments) {
        eprintln!("{error}");
        std::process::exit(USAGE_ERROR);
    }
    arguments
}

/// Exits on a usage error.
pub fn parse<T: clap::Subcommand>(matches: &clap::ArgMatches) -> T {
    T::from_arg_matches(matches).unwrap_or_else(|error| error.format(&mut T::augment_subcommands(root())).exit())
}

/// Prints the error with which the process ends.
pub fn report(result: anyhow::Result<ExitCode>) -> ExitCode {
    result.unwrap_or_else(|error| {
        eprintln!("skiff: {error:#}");
        ExitCode::FAILURE
    })
}
