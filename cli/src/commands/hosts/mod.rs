//! `skiff cluster`: creates, grows and shrinks a cluster from a workstation, over SSH.
//!
//! ```text
//!   targets -> ssh (a root shell per host) -> host (facts) -> layout (roles) -> machine (checks, `skiff install`)
//! ```
//!
//! Invariants:
//! - Hosts run only public commands, such as `skiff install`, so their binary may be of another release.
//! - Nothing is stored between runs. Each run reads the hosts and the cluster, so it continues an interrupted one.
//! - Flags and tokens reach a host as files, and never as text of a command.

mod add;
mod binaries;
mod control;
mod create;
mod host;
mod kubeconfig;
mod layout;
mod machine;
mod password;
mod progress;
mod remove;
mod ssh;
mod targets;

use std::process::ExitCode;

/// Create, grow and shrink a cluster from a workstation, over SSH
#[derive(clap::Args, Debug)]
pub struct Options {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    Create(create::Options),
    Add(add::Options),
    #[command(visible_alias = "rm")]
    Remove(remove::Options),
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    match options.verb {
        Verb::Create(options) => create::run(options).await?,
        Verb::Add(options) => add::run(options).await?,
        Verb::Remove(options) => remove::run(options).await?,
    }
    Ok(ExitCode::SUCCESS)
}
