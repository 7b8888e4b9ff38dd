//! The kubectl-like commands, which read and change API objects.
//!
//! ```text
//!   arguments -> names      resources and objects, by API discovery
//!   files     -> documents  YAML with file and line, all read before any request
//!   objects   -> output     tables, YAML, JSON, names, JSONPath
//! ```
//!
//! Each command is a module with `Options` and `run`. Errors go to stderr in kubectl's format, with exit code 1.

pub mod apply;
pub mod delete;
pub mod describe;
pub mod diff;
mod documents;
pub mod exec;
pub mod explain;
pub mod get;
pub mod logs;
mod names;
mod output;
pub mod port_forward;
pub mod scale;
mod unified;
mod waiting;

use super::shared::exit_code;
use std::process::ExitCode;

/// The subcommands.
#[derive(clap::Subcommand, Debug)]
pub enum Verb {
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
}

/// Runs a subcommand, and prints its error.
pub async fn run(verb: Verb) -> anyhow::Result<ExitCode> {
    let result = match verb {
        Verb::Apply(options) => apply::run(options).await,
        Verb::Diff(options) => diff::run(options).await,
        Verb::Get(options) => get::run(options).await,
        Verb::Describe(options) => describe::run(options).await,
        Verb::Delete(options) => delete::run(options).await,
        Verb::Explain(options) => explain::run(options).await,
        Verb::Logs(options) => logs::run(options).await,
        Verb::Exec(options) => exec::run(options).await,
        Verb::PortForward(options) => port_forward::run(options).await,
        Verb::Scale(options) => scale::run(options).await,
    };
    Ok(exit_code(result))
}
