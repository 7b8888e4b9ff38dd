//! Built-in kubectl-compatible commands, and Skiff's cluster administration commands.
//!
//! ```text
//!   arguments -> names      resources and objects, by API discovery
//!   files     -> documents  YAML with file and line, all read before any request
//!   objects   -> output     tables, YAML, JSON, names, JSONPath
//! ```
//!
//! Each command is a module with `Options` and `run`. Errors go to stderr in kubectl's format, with exit code 1.

pub mod apply;
pub mod ca;
pub mod delete;
pub mod describe;
mod discovery;
pub mod doctor;
mod documents;
pub mod drill;
mod errors;
pub mod exec;
pub mod explain;
pub mod gateway;
pub mod get;
pub mod image;
pub mod kubeconfig;
pub mod logs;
pub mod member;
mod names;
mod output;
pub mod policy;
pub mod port_forward;
pub mod push;
pub mod rebalance;
pub mod scale;
pub mod secrets_encrypt;
mod target;
mod terminal;
mod timeline;
pub mod token;
pub mod token_key;
pub mod upgrade;
mod whatif;

pub(crate) use errors::is_missing;
pub(crate) use get::LineReader;
pub(crate) use output::{JsonArgs, print_bytes};
pub(crate) use target::{ClusterArgs, KubeconfigArgs, encode, flag, move_leading_flags, query};
pub(crate) use terminal::{RawMode, size as window};

use errors::format_error;
use std::process::ExitCode;

/// The subcommands.
#[derive(clap::Subcommand, Debug)]
pub enum Verb {
    Apply(apply::Options),
    Get(get::Options),
    Describe(describe::Options),
    Delete(delete::Options),
    Drill(drill::Options),
    Timeline(timeline::Options),
    Doctor(doctor::Options),
    Explain(explain::Options),
    Logs(logs::Options),
    Exec(exec::Options),
    PortForward(port_forward::Options),
    Rebalance(rebalance::Options),
    Scale(scale::Options),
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
}

/// Runs a subcommand and prints any error in kubectl's format, which scripts expect.
pub async fn run(verb: Verb) -> anyhow::Result<ExitCode> {
    let result = match verb {
        Verb::Apply(options) => apply::run(options).await,
        Verb::Get(options) => get::run(options).await,
        Verb::Describe(options) => describe::run(options).await,
        Verb::Delete(options) => delete::run(options).await,
        Verb::Doctor(options) => doctor::run(options).await,
        Verb::Drill(options) => drill::run(options).await,
        Verb::Timeline(options) => timeline::run(options).await,
        Verb::Explain(options) => explain::run(options).await,
        Verb::Logs(options) => logs::run(options).await,
        Verb::Exec(options) => exec::run(options).await,
        Verb::PortForward(options) => port_forward::run(options).await,
        Verb::Rebalance(options) => rebalance::run(options).await,
        Verb::Scale(options) => scale::run(options).await,
        Verb::Image(options) => image::run(options).await,
        Verb::Gateway(options) => gateway::run(options).await,
        Verb::Member(options) => member::run(options).await,
        Verb::Policy(options) => policy::run(options).await,
        Verb::Token(options) => token::run(options).await,
        Verb::TokenKey(options) => token_key::run(options).await,
        Verb::SecretsEncrypt(options) => secrets_encrypt::run(options).await,
        Verb::Ca(options) => ca::run(options).await,
        Verb::Kubeconfig(options) => kubeconfig::run(options).await,
        Verb::Upgrade(options) => upgrade::run(options).await,
    };
    Ok(result.unwrap_or_else(|error| {
        if output::is_broken_pipe(&error) {
            return ExitCode::SUCCESS;
        }
        eprintln!("{}", format_error(&error));
        ExitCode::FAILURE
    }))
}
