//! `skiff logs`: prints or follows a container's log, or the merged logs of a workload's present and replaced pods.

use anyhow::{Context as _, ensure};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use jiff::Timestamp;
use skiff_client::kinds::{Pod, PodSpecExt as _, ResourceExt as _, decode};
use skiff_client::{Api, Error};
use skiff_console::print::print_bytes;
use skiff_logs::{Follow, Query};
use skiff_operations::connection::{ClusterArgs, flag};
use skiff_operations::discovery::Discovery;
use skiff_operations::logs::{Format, TailScope, print_merged};
use skiff_operations::names;
use std::io::IsTerminal as _;
use std::process::ExitCode;
use std::time::Duration;

/// Print the logs of a container, or of all pods of a workload
///
/// POD prints the current run of a pod, or the kept logs of a deleted one. TYPE/NAME and --selector print all replicas
/// with their earlier runs and replaced pods, in the order of time. In a pipe, TYPE/NAME needs --all for that.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// POD, or TYPE/NAME of a workload or Service
    #[arg(required_unless_present = "selector")]
    pod: Option<String>,
    /// Select pods by label, also deleted ones
    #[arg(short = 'l', long, conflicts_with_all = ["pod", "previous", "current"])]
    selector: Option<String>,
    /// Include all replicas, earlier runs, replaced pods and other containers
    #[arg(short, long, conflicts_with_all = ["previous", "current"])]
    all: bool,
    /// Print only the current run of one pod of TYPE/NAME [default: in a pipe]
    #[arg(long)]
    current: bool,
    /// Start each line with its pod and container [default: for several pods on a terminal]
    #[arg(long, conflicts_with_all = ["previous", "current"])]
    prefix: bool,
    /// Container name [default: the only or the annotated default container]
    #[arg(short, long, default_value = "")]
    container: String,
    /// Stream new log lines
    #[arg(short, long)]
    follow: bool,
    /// Number of lines to show from the end of the log; -1 for all
    #[arg(long, allow_negative_numbers = true, default_value_t = -1)]
    tail: i64,
    /// Print the logs of the previous container instance
    #[arg(short, long)]
    previous: bool,
    /// Include a timestamp on each line
    #[arg(long)]
    timestamps: bool,
    /// Show only logs newer than a duration, such as 30s, 5m, 2h or 1d
    #[arg(long)]
    since: Option<String>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Parses `90s`, `5m`, `2h` or a plain number into seconds.
fn seconds(text: &str) -> anyhow::Result<u64> {
    let seconds = skiff_types::duration::parse_or_seconds(text).context("--since")?.as_secs();
    anyhow::ensure!(seconds > 0, "--since {text:?} is out of range");
    Ok(seconds)
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let since_seconds = options.since.as_deref().map(seconds).transpose()?;
    let api = options.cluster.api()?;
    let argument = options.pod.as_deref().unwrap_or_default();

    if options.current || options.previous {
        print_run(open_run(&api, &names::pod(&api, argument).await?, &options, since_seconds).await?).await?;
        return Ok(ExitCode::SUCCESS);
    }

    let mut log_query = select(&api, &options).await?;
    let ago = |seconds| Timestamp::now().checked_sub(Duration::from_secs(seconds)).unwrap_or(Timestamp::UNIX_EPOCH);
    log_query.since_time = since_seconds.map(ago);
    log_query.tail_lines = usize::try_from(options.tail).ok();

    let is_one_pod = !log_query.pod.is_empty();
    let is_for_script = !options.all && !options.prefix && !std::io::stdout().is_terminal();
    if is_for_script && !is_one_pod && options.selector.is_none() {
        let pod = names::pod(&api, argument).await?;
        eprintln!("This is the current run of the pod {pod}. Add --all for all replicas and earlier runs.");
        print_run(open_run(&api, &pod, &options, since_seconds).await?).await?;
        return Ok(ExitCode::SUCCESS);
    }

    let mut not_found_error = None;
    if is_one_pod && !options.all && !options.prefix {
        match open_run(&api, &log_query.pod, &options, since_seconds).await {
            Err(error @ Error::NotFound(_)) => not_found_error = Some(error.into()),
            log => return print_run(log?).await.map(|()| ExitCode::SUCCESS),
        }
    }

    let has_prefix = options.prefix || (!is_one_pod && std::io::stdout().is_terminal());
    let format = Format {
        prefix: &|pod, container| if has_prefix { format!("[pod/{}/{container}] ", pod.name) } else { String::new() },
        is_shown: &|_| true,
        timestamps: options.timestamps,
        until: None,
        tail_scope: TailScope::Output,
        requires_pods: false,
    };
    match (print_merged(&api, &log_query, &format).await, not_found_error) {
        (Ok(0), Some(not_found_error)) => return Err(not_found_error),
        (Err(error), Some(not_found_error)) if error.request().and_then(Error::status).is_some() => {
            return Err(not_found_error);
        }
        (Ok(_), Some(_)) => eprintln!("The pod {} no longer exists; its node kept this log.", log_query.pod),
        (pods, _) => {
            let subject = options.selector.as_deref().unwrap_or(argument);
            let qualifier = if options.container.is_empty() { "" } else { " with that container" };
            ensure!(
                pods? > 0,
                "{subject} has no pods{qualifier}, and no node that responds keeps the logs of earlier ones"
            );
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// The pods and containers that the arguments select.
async fn select(api: &Api, options: &Options) -> anyhow::Result<Query> {
    let follow = |mode| if options.follow { mode } else { Follow::No };
    let query = Query { containers: options.container.clone(), follow: follow(Follow::Always), ..Query::default() };
    let one_pod = |name: &str| Query { pod: name.into(), follow: follow(Follow::UntilExit), ..query.clone() };

    let Some(argument) = &options.pod else {
        return Ok(Query { label_selector: options.selector.clone().unwrap_or_default(), ..query });
    };
    ensure!(!argument.is_empty() && !argument.ends_with('/'), "specify a pod, or a workload such as deployment/web");
    let Some((kind, name)) = argument.split_once('/') else { return Ok(one_pod(argument)) };

    let discovery = Discovery::load(api).await?;
    let resource = discovery.find(kind)?;
    if resource.kind == "Pod" {
        return Ok(one_pod(name));
    }

    let object = resource.objects(api, Some(&api.namespace)).get(name).await;
    if let Err(Error::NotFound(_)) = object {
        let label = if resource.kind == "Job" { "job-name" } else { "app" };
        eprintln!("For a deleted workload, select its pods by label, as in `skiff logs -l {label}={name}`.");
    }

    let object = object?;
    let mut workload_query = query.clone();
    workload_query.label_selector =
        names::selector_of(&object).with_context(|| format!("{argument} selects no pods"))?;
    if resource.kind == "Job" {
        // Scripts wait for a Job in this way.
        workload_query.follow = follow(Follow::UntilExit);
    }
    if workload_query.containers.is_empty() && !options.all {
        workload_query.containers = default_container(&decode(&object["spec"]["template"])).unwrap_or_default().into();
    }
    Ok(workload_query)
}

/// The annotated container of a pod template, or its only one.
fn default_container(template: &Pod) -> Option<&str> {
    let containers = template.containers();
    let annotated = template.annotation("kubectl.kubernetes.io/default-container");
    let mut names = containers.iter().map(|container| container.name.as_str());
    names.find(|name| containers.len() == 1 || Some(*name) == annotated)
}

/// Opens the log of one run of one container.
async fn open_run(api: &Api, pod: &str, options: &Options, since_seconds: Option<u64>) -> Result<Incoming, Error> {
    let since = since_seconds.map(|seconds| seconds.to_string()).unwrap_or_default();
    let tail = if options.tail < 0 { String::new() } else { options.tail.to_string() };
    let pairs = [
        ("container", options.container.as_str()),
        ("follow", flag(options.follow)),
        ("previous", flag(options.previous)),
        ("timestamps", flag(options.timestamps)),
        ("tailLines", &tail),
        ("sinceSeconds", &since),
    ];
    api.stream(&api.namespaced::<Pod>(&api.namespace).subresource("log").path(pod, &pairs), "*/*").await
}

/// Prints a log byte for byte.
async fn print_run(mut body: Incoming) -> anyhow::Result<()> {
    while let Some(frame) = body.frame().await {
        if let Ok(data) = frame.context("the connection to the server was lost")?.into_data() {
            print_bytes(&data)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_to_seconds() {
        let check = |text: &str, expected: Option<u64>| assert_eq!(seconds(text).ok(), expected, "{text}");
        check("30s", Some(30));
        check("5m", Some(300));
        check("2h", Some(7200));
        check("7", Some(7));

        for bad in ["", "x", "-1s", "0", "99999999999999999999h"] {
            check(bad, None);
        }
    }
}
