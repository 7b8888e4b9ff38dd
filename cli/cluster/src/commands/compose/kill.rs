//! `skiff compose kill`: sends a signal to containers. As in Docker, a service that it ends is not restarted.

use super::built_in;
use super::containers::{self, Container};
use super::lifecycle::{self, StopArgs};
use super::objects::Objects;
use super::state::{POLL_INTERVAL, WaitArgs};
use skiff_console::signals::{hung_up, interrupted};
use skiff_json::{Value, json};
use skiff_operations::errors::is_missing;
use skiff_operations::polling::Poller;
use skiff_routes::exec::BuiltIn;
use skiff_types::compose::RESTART;
use skiff_types::meta;
use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

/// The signals that request an exit, which the program may decline.
const EXIT_SIGNALS: [i32; 3] = [libc::SIGTERM, libc::SIGINT, libc::SIGQUIT];
/// A container that exits later than this after one of them follows its restart policy.
const EXIT_TIME: Duration = Duration::from_secs(5);
const INTERRUPTED: u8 = 130;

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
    skiff_base::signal::signal_number(text).ok_or("expected a signal such as SIGHUP, TERM or 9")
}

pub async fn run(objects: &Objects, args: KillArgs) -> anyhow::Result<ExitCode> {
    let mut running = containers::list(objects, &args.services).await?;
    running.retain(Container::is_running);
    if running.is_empty() {
        eprintln!("no container to kill");
    }

    if args.signal != libc::SIGKILL && !EXIT_SIGNALS.contains(&args.signal) {
        built_in::ensure_none(&send(objects, &running, &args).await)?;
        return Ok(ExitCode::SUCCESS);
    }

    // From here on, an interrupt waits until the restart policies are reverted.
    let interrupt = interrupted()?;
    let hangup = hung_up()?;
    let ended = async {
        set_restart_policies(objects, &running, true).await?;
        tokio::select! {
            ended = end(objects, &running, args) => ended.map(|()| ExitCode::SUCCESS),
            () = interrupt => Ok(ExitCode::from(INTERRUPTED)),
            () = hangup => Ok(ExitCode::from(INTERRUPTED)),
        }
    };
    let ended = ended.await;

    let reverted = set_restart_policies(objects, &running, false).await;
    match (ended, reverted) {
        (Err(error), Err(also)) => Err(anyhow::anyhow!("{error:#}; and {also:#}")),
        (ended, reverted) => reverted.and(ended),
    }
}

/// Returns an error for each container that the signal has not reached.
async fn send(objects: &Objects, running: &[Container], args: &KillArgs) -> Vec<anyhow::Error> {
    let KillArgs { signal, waiting, .. } = args;
    let results = built_in::run_all::<Value>(objects, running, BuiltIn::Signal(*signal)).await;

    let mut errors = Vec::new();
    for (container, result) in running.iter().zip(results) {
        match result {
            Ok(Some(_)) if !waiting.progress.quiet => eprintln!("sent signal {signal} to {}", container.name()),
            Ok(_) => {}
            Err(error) => errors.push(error),
        }
    }
    errors
}

/// Sends a signal that may end containers, and stops the services that it ends.
async fn end(objects: &Objects, running: &[Container], args: KillArgs) -> anyhow::Result<()> {
    let mut errors = send(objects, running, &args).await;
    let KillArgs { services, signal, waiting, .. } = args;

    if signal == libc::SIGKILL {
        // This also ends a container that waits for its restart, or that the signal has not reached.
        for error in errors {
            eprintln!("warning: stopping it instead: {error:#}");
        }
        return lifecycle::stop(objects, &StopArgs { services, timeout: Some(0), waiting }).await;
    }

    let stopped = match ended_services(objects, running).await {
        Ok(services) if services.is_empty() => Ok(()),
        Ok(services) => lifecycle::stop(objects, &StopArgs { services, timeout: None, waiting }).await,
        Err(error) => Err(error),
    };
    errors.extend(stopped.err());
    built_in::ensure_none(&errors)
}

/// Keeps the nodes from restarting these containers before their services are stopped, or with `false` reverts that.
async fn set_restart_policies(objects: &Objects, containers: &[Container], holds: bool) -> anyhow::Result<()> {
    for of_pod in containers.chunk_by(|a, b| meta::uid(&a.pod) == meta::uid(&b.pod)) {
        let pod = &of_pod[0].pod;
        let original = meta::annotation(pod, RESTART).map(str::to_owned);
        // The first entry for a container counts.
        let held = of_pod.iter().map(|container| format!("{}=no", container.service)).chain(original.clone());
        let policies = if holds { Some(held.collect::<Vec<_>>().join(",")) } else { original };

        match objects.merge(pod, &json!({"metadata": {"annotations": {RESTART: policies}}})).await {
            Err(error) if !is_missing(&error) => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// The services whose containers all exit in time.
async fn ended_services(objects: &Objects, signalled: &[Container]) -> anyhow::Result<Vec<String>> {
    let list_remaining = || async {
        let mut remaining = BTreeSet::new();
        for container in signalled {
            if !container.has_ended_since(objects).await? {
                remaining.insert(&container.service);
            }
        }
        anyhow::Ok(remaining)
    };
    let remaining = Poller::new(POLL_INTERVAL, EXIT_TIME).watch(list_remaining, BTreeSet::is_empty).await?;

    let services: BTreeSet<_> = signalled.iter().map(|container| &container.service).collect();
    Ok(services.difference(&remaining).map(|name| (*name).clone()).collect())
}
