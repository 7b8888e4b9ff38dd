//! `skiff doctor`: tests a cluster from its nodes and from inside pods, or this host before Skiff runs on it. Each
//! fault comes with a likely cause and a next step. A check that could not run is reported as not tested.

mod bundle;
mod from_pods;
mod nat;
pub(crate) mod preflight;
pub(crate) mod report;
mod virtual_ip;

use crate::commands::backup::BackupHealth;
use crate::commands::service::settings::DEFAULT_DATA_DIR;
use crate::commands::shared::health::{self, FailOnArgs, Part};
use crate::commands::shared::storage;
use crate::commands::shared::{ClusterArgs, debug, print_text};
use futures_util::StreamExt as _;
use nat::Placements;
use report::{CONCURRENCY, DoctorReport, call_node};
use skiff_client::{Api, ApiError};
use skiff_json::Value;
use skiff_node::diagnostics::NodeDiagnostics;
use skiff_storage::status::{Health, size};
use skiff_types::meta;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

const API_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum clock skew: more than response latency, and less than tokens and certificates tolerate.
const CLOCK_SKEW_MAX_MS: i64 = 5000;

/// Test the cluster's network, DNS, clocks, cgroups, disks and tasks, or without a cluster this host; the exit code is
/// 1 if there is a fault
#[derive(clap::Args, Debug)]
pub struct Options {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Check only whether this host can run Skiff [default: if there is no kubeconfig]
    #[arg(long)]
    preflight: bool,
    /// Also write the findings and all machines' settings, tasks and logs to a new .tar.gz; the exit code is 0 if it
    /// was written
    #[arg(long, value_name = "FILE", conflicts_with = "preflight")]
    bundle: Option<PathBuf>,
    #[command(flatten)]
    fail_on: FailOnArgs,
    #[command(flatten)]
    host: preflight::Options,
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let mut report = DoctorReport::default();
    let checks = check(&options, &mut report);

    if let Some(path) = &options.bundle {
        let data_dir = Some(options.host.data_dir.as_path()).filter(|dir| *dir != Path::new(DEFAULT_DATA_DIR));
        bundle::create(path, &options.cluster, data_dir, checks).await?;
        return Ok(ExitCode::SUCCESS);
    }

    print_text(&checks.await?)?;
    let is_requested = !options.preflight && options.fail_on.is_met(report.listed.as_ref());
    Ok(if report.faults.is_empty() && !is_requested { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Runs the checks, and returns the text of the report.
async fn check(options: &Options, report: &mut DoctorReport) -> anyhow::Result<String> {
    let summary = match connect(options, report).await? {
        Some((api, nodes)) => {
            let summary = cluster(&api, &nodes, report).await;
            add_listed(&api, report).await;
            summary
        }
        None => preflight::run(&options.host, report),
    };
    Ok(report.text(&summary))
}

/// Returns the API client and the node names, or `None` if there is no cluster to test.
async fn connect(options: &Options, report: &mut DoctorReport) -> anyhow::Result<Option<(Api, Vec<String>)>> {
    if options.preflight {
        return Ok(None);
    }

    let api = match options.cluster.api() {
        Ok(api) => api,
        Err(error) if options.cluster.is_named() => return Err(error),
        Err(error) => {
            report.untested.push(format!("the cluster: no usable kubeconfig ({error:#})"));
            return Ok(None);
        }
    };

    // The tasks may explain why the nodes cannot be listed.
    let (names, ()) = tokio::join!(node_names(&api), check_tasks(&api, report));
    match names {
        Ok(names) => Ok(Some((api, names))),
        Err(error) if error.downcast_ref::<ApiError>().is_some_and(|error| error.code < 500) => Err(error),
        Err(error) => {
            let host = api.host();
            report.faults.push(format!(
                "cannot list the nodes at {host} ({error:#}): check that a majority of servers are running"
            ));
            report.untested.push("the cluster's nodes and network".into());
            add_listed(&api, report).await;
            Ok(None)
        }
    }
}

pub(crate) async fn node_names(api: &Api) -> anyhow::Result<Vec<String>> {
    let nodes = tokio::time::timeout(API_TIMEOUT, api.get("/api/v1/nodes")).await??;
    Ok(meta::list_at(&nodes, &["items"]).iter().map(|node| meta::name(node).to_owned()).collect())
}

/// Returns a summary of the checks that ran.
pub(crate) async fn cluster(api: &Api, nodes: &[String], report: &mut DoctorReport) -> String {
    let checkups: Vec<_> = nodes.iter().map(|node| checkup(api, node)).collect();
    let checkups: Vec<_> = futures_util::stream::iter(checkups).buffered(CONCURRENCY).collect().await;

    let placements = placements(api, nodes, &checkups).await;

    let mut paths = 0;
    let mut reachable = Vec::new();
    for (node, checkup) in nodes.iter().zip(checkups) {
        match checkup {
            Ok((checkup, received_ms)) => {
                paths += checkup.passages.len();
                report.faults.extend(fault_lines(node, &checkup, received_ms, &placements));
                reachable.push(node.as_str());
            }
            Err(error) => report.faults.push(format!(
                "{node}: it could not be queried ({error:#}): check that its agent is running and can reach a server"
            )),
        }
    }

    if nodes.is_empty() {
        report.untested.push("the network: the cluster has no nodes".into());
    }
    if let Some(summary) = from_pods::run(api, &reachable, &placements, report).await {
        report.passed.push(summary);
    }

    match debug::within(API_TIMEOUT, virtual_ip::settled(api)).await {
        Ok(addresses) => virtual_ip::check(addresses, report),
        Err(error) => report.untested.push(format!("the virtual IP: {error:#}")),
    }

    match debug::within(API_TIMEOUT, crate::commands::backup::health(api)).await {
        Ok(Some(BackupHealth { problem: Some(problem), .. })) => report.faults.push(problem),
        Ok(Some(_)) => {}
        Ok(None) => report.untested.push("backups: that needs the role cluster-admin and an upgraded server".into()),
        Err(error) => report.untested.push(format!("backups: {error:#}")),
    }

    check_storage(api, report).await;
    format!(
        "{}, {} between them tested with ICMP, TCP, UDP and large packets",
        skiff_types::plural::count(nodes.len(), "node"),
        skiff_types::plural::count(paths, "path")
    )
}

/// Adds the cluster's list of problems, without those that the tests have found too.
async fn add_listed(api: &Api, report: &mut DoctorReport) {
    let mut listed = match health::read(api, Part::All).await {
        Ok(listed) => listed,
        Err(error) => return report.untested.push(format!("the cluster's list of problems: {error:#}")),
    };

    listed.problems.retain(|problem| !report.tested.contains(&(problem.kind, problem.subject.clone())));
    report.listed = Some(listed);
}

async fn check_storage(api: &Api, report: &mut DoctorReport) {
    let status = match debug::within(2 * API_TIMEOUT, storage::status_if_enabled(api)).await {
        Ok(Some(status)) => status,
        Ok(None) => return,
        Err(error) => return report.untested.push(format!("replicated storage: {error:#}")),
    };

    match skiff_health_controller::storage::problem(&status, jiff::Timestamp::now()) {
        Some(problem) => report.add_tested(&problem),
        None if status.health == Health::Disabled => report.warnings.push(status.summary),
        None => {
            let free = size(status.capacity_bytes.saturating_sub(status.reserved_bytes));
            report.passed.push(format!("replicated storage: {} {free} is free.", status.summary));
        }
    }
}

pub(crate) async fn check_tasks(api: &Api, report: &mut DoctorReport) {
    let machines = match debug::machines(api).await {
        Ok(machines) => machines,
        Err(error) => return report.untested.push(format!("background tasks: {error:#}")),
    };

    for task in debug::failing_tasks(&machines) {
        report.add_tested(&task.problem());
    }

    let errors = machines.iter().flat_map(debug::errors);
    report.untested.extend(errors.map(|error| format!("background tasks of the {error}")));
}

/// A node's results, and when they arrived in Unix milliseconds.
type Checkup = anyhow::Result<(NodeDiagnostics, i64)>;

async fn placements(api: &Api, nodes: &[String], checkups: &[Checkup]) -> Placements {
    // Only administrators may list the servers. Without them, a server behind NAT is not recognized.
    let servers = debug::within(API_TIMEOUT, api.members()).await.unwrap_or_default();
    let of_node = |(node, checkup): (&String, &Checkup)| {
        let placement = checkup.as_ref().ok().and_then(|(checkup, _)| checkup.placement.clone());
        (node.clone(), (placement, servers.iter().any(|server| server.name == *node)))
    };
    Placements(nodes.iter().zip(checkups).map(of_node).collect())
}

async fn checkup(api: &Api, node: &str) -> Checkup {
    let checkup: NodeDiagnostics = call_node(api, "GET", node, "checkup", &Value::Null).await?;
    Ok((checkup, jiff::Timestamp::now().as_millisecond()))
}

fn fault_lines(node: &str, checkup: &NodeDiagnostics, now_ms: i64, placements: &Placements) -> Vec<String> {
    let skew_ms = checkup.now_ms.saturating_sub(now_ms).saturating_abs();
    let clock_fault = format!(
        "its clock and this machine's are {} s apart, so tokens and certificates may be rejected: run NTP on both",
        skew_ms / 1000
    );

    let faults = checkup.faults.iter().chain((skew_ms > CLOCK_SKEW_MAX_MS).then_some(&clock_fault));
    let node_faults = faults.map(|fault| format!("{node}: {fault}"));
    let paths = checkup.passages.iter().filter_map(|path| {
        let fault = path.fault.clone()?;
        let explanation = placements.explain(node, &path.node).filter(|_| path.is_silent);
        Some(format!("{node} -> {} ({}): {}", path.node, path.pods, explanation.unwrap_or(fault)))
    });
    node_faults.chain(paths).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_are_compared() {
        let output = |now_ms| {
            fault_lines("n", &NodeDiagnostics { now_ms, ..NodeDiagnostics::default() }, 100_000, &Placements::default())
                .concat()
        };

        assert_eq!(output(98_000), "");
        assert!(
            output(10_000).contains("90 s apart")
                && output(107_000).contains("7 s apart")
                && !output(i64::MIN).is_empty()
        );
    }
}
