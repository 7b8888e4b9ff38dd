//! The commands that administer a running cluster: its members, credentials, images, upgrades and health.
//!
//! Each command is a module with `Options` and `run`. Errors go to stderr in kubectl's format, with exit code 1.

mod alerts;
pub mod ca;
pub mod doctor;
pub mod drain;
pub mod drill;
pub mod gateway;
pub mod image;
pub mod kubeconfig;
mod log_level;
pub mod member;
pub mod policy;
pub mod push;
pub mod rebalance;
mod reboot;
pub mod secrets_encrypt;
pub mod storage;
mod timeline;
pub mod token;
pub mod token_key;
mod uncordon;
pub mod upgrade;
mod volume;

use super::shared::exit_code;
use std::process::ExitCode;

/// The subcommands.
#[derive(clap::Subcommand, Debug)]
pub enum Verb {
    Drill(drill::Options),
    Timeline(timeline::Options),
    Doctor(doctor::Options),
    Alerts(alerts::Options),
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

/// Runs a subcommand, and prints its error.
pub async fn run(verb: Verb) -> anyhow::Result<ExitCode> {
    let result = match verb {
        Verb::Doctor(options) => doctor::run(options).await,
        Verb::Alerts(options) => alerts::run(options).await,
        Verb::LogLevel(options) => log_level::run(options).await,
        Verb::Reboot(options) => reboot::run(options).await,
        Verb::Drain(options) => drain::run(options).await,
        Verb::Uncordon(options) => uncordon::run(options).await,
        Verb::Volume(options) => volume::run(options).await,
        Verb::Storage(options) => storage::run(options).await,
        Verb::Drill(options) => drill::run(options).await,
        Verb::Timeline(options) => timeline::run(options).await,
        Verb::Rebalance(options) => rebalance::run(options).await,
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
    Ok(exit_code(result))
}
