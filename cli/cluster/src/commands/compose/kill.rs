//! `skiff compose kill`: sends a signal to containers.

use super::flags::WaitArgs;
use skiff_base::signal::signal_number;
use skiff_projects::project::source::ProjectSource;
use skiff_projects::services::kill::{self, KillOptions};
use skiff_projects::volumes::migration::ensure_volumes_are_mounted;
use std::process::ExitCode;

/// Stop services at once, or send their containers another signal
#[derive(clap::Args, Debug)]
pub struct KillArgs {
    /// Only these services
    pub services: Vec<String>,
    /// Name or number of the signal
    #[arg(short, long, default_value = "SIGKILL", value_parser = parse_signal)]
    signal: i32,
    /// Accepted for compatibility; it applies to all services of the project
    #[arg(long, hide = true)]
    remove_orphans: bool,
    #[command(flatten)]
    waiting: WaitArgs,
}

fn parse_signal(text: &str) -> Result<i32, &'static str> {
    signal_number(text).ok_or("expected a signal such as SIGHUP, TERM or 9")
}

pub async fn run(project: &ProjectSource, args: KillArgs) -> anyhow::Result<ExitCode> {
    let objects = &project.connect_for(&args.services).await?;
    ensure_volumes_are_mounted(objects, &args.services).await?;
    kill::run(objects, KillOptions { services: args.services, signal: args.signal, waiting: args.waiting.into() }).await
}
