//! `skiff history`: prints the past requests of sites, and the past usage of workloads, machines and Skiff.

use jiff::Timestamp;
use jiff::tz::TimeZone;
use skiff_base::escape::Escape as _;
use skiff_client::Error;
use skiff_console::print::JsonArgs;
use skiff_console::table::Table;
use skiff_console::units::{binary_bytes, precise_duration};
use skiff_operations::connection::ClusterArgs;
use skiff_routes::history::{Filter, ProcessUsage, REPORT, Report, Series, Traffic, Usage};
use std::process::ExitCode;
use std::time::Duration;

/// Show the past requests, errors and latency of sites, and the CPU, memory and restarts of workloads
#[derive(clap::Args, Debug)]
#[command(mut_arg("namespace", |arg| arg.help("Namespace [default: all if permitted, or else the kubeconfig's]")))]
pub struct Options {
    /// Host, workload or machine to show step by step [default: the totals of all]
    name: Option<String>,
    /// The period, up to 7d
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = skiff_types::duration::parse)]
    since: Duration,
    /// The length of a step [default: 1m, 15m or 1h, depending on the period]
    #[arg(long, value_name = "DURATION", value_parser = skiff_types::duration::parse)]
    step: Option<Duration>,
    /// Show machines instead of sites and workloads
    #[arg(long)]
    machines: bool,
    #[command(flatten)]
    output: JsonArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let api = options.cluster.api()?;
    let mut filter = Filter {
        namespace: options.cluster.namespace.clone().unwrap_or_default(),
        name: options.name.as_deref().map(without_url).unwrap_or_default().to_owned(),
        machines: options.machines,
        processes: false,
        since_seconds: Some(options.since.as_secs()),
        step_seconds: options.step.map(|step| step.as_secs()),
    };

    let mut response = api.request(&REPORT, &filter).await;
    if matches!(response, Err(Error::Forbidden(_))) && filter.namespace.is_empty() && !filter.machines {
        filter.namespace.clone_from(&api.namespace);
        response = api.request(&REPORT, &filter).await;
    }
    let mut report = response?;

    // This is a query of its own, so that it cannot make the other one too large.
    if options.cluster.namespace.is_none() {
        let of_processes = Filter { namespace: String::new(), machines: true, processes: true, ..filter.clone() };
        match api.request(&REPORT, &of_processes).await {
            Ok(found) => report.processes = found.processes,
            Err(Error::Forbidden(_)) => {}
            Err(error) => eprintln!("warning: Skiff's own processes are left out: {}", error.to_string().one_line()),
        }
    }

    for (node, reason) in &report.missing {
        eprintln!("warning: the history of {} is missing: {}", node.one_line(), reason.one_line());
    }
    if report.sites.is_empty()
        && report.workloads.is_empty()
        && report.machines.is_empty()
        && report.processes.is_empty()
        && report.problems.is_empty()
    {
        eprintln!("Nothing that matches is recorded for this period. `skiff history --since 7d` lists the names.");
    }

    options.output.print(&report, || text(&report, !filter.name.is_empty(), &TimeZone::system()))?;
    Ok(ExitCode::SUCCESS)
}

/// Accepts a site's address as `skiff status` prints it.
fn without_url(name: &str) -> &str {
    name.split_once("://").and_then(|(_, rest)| rest.split(['/', ':']).next()).unwrap_or(name)
}

/// A point as a part of a table's row.
trait Point {
    const COLUMNS: &'static [&'static str];

    fn cells(&self) -> Vec<String>;
}

fn note(is_incomplete: bool) -> String {
    if is_incomplete { "incomplete".into() } else { String::new() }
}

fn latency(ms: Option<f64>) -> String {
    ms.map_or_else(|| "-".into(), |ms| precise_duration(ms.ceil() as i64))
}

impl Point for Traffic {
    const COLUMNS: &'static [&'static str] = &["REQUESTS", "ERRORS", "P50", "P95", "SLOWEST", "NOTE"];

    fn cells(&self) -> Vec<String> {
        let [p50, p95, slowest] = [self.p50_ms, self.p95_ms, self.slowest_ms].map(latency);
        vec![self.requests.to_string(), self.errors.to_string(), p50, p95, slowest, note(self.incomplete)]
    }
}

impl Point for Usage {
    const COLUMNS: &'static [&'static str] = &["CPU", "PEAK MEMORY", "RESTARTS", "NOTE"];

    fn cells(&self) -> Vec<String> {
        let cpu = millicores(self.cpu_cores);
        vec![cpu, binary_bytes(self.memory_bytes), self.restarts.to_string(), note(self.incomplete)]
    }
}

impl Point for ProcessUsage {
    const COLUMNS: &'static [&'static str] = &["CPU", "PEAK MEMORY", "NOTE"];

    fn cells(&self) -> Vec<String> {
        vec![millicores(self.cpu_cores), binary_bytes(self.memory_bytes), note(self.incomplete)]
    }
}

fn millicores(cores: f64) -> String {
    format!("{:.0}m", cores * 1000.0)
}

fn time(seconds: u64, zone: &TimeZone) -> String {
    let zoned = Timestamp::from_second(seconds as i64).unwrap_or_default().to_zoned(zone.clone());
    zoned.strftime("%Y-%m-%d %H:%M").to_string()
}

fn title<T>(series: &Series<T>) -> String {
    let Series { namespace, name, service, process, .. } = series;
    if !process.is_empty() {
        return format!("{process} on {name}");
    }

    let name = if namespace.is_empty() { name.clone() } else { format!("{name} in {namespace}") };
    if service.is_empty() { name } else { format!("{name} ({})", service.trim_end_matches("--site")) }
}

fn row<T: Point>(label: String, point: Option<&T>) -> Vec<String> {
    let mut cells = vec![label];
    match point {
        Some(point) => cells.extend(point.cells()),
        None => {
            cells.resize(T::COLUMNS.len(), "-".into());
            cells.push("no data".into());
        }
    }
    cells
}

fn table<T: Point>(first_column: &str, rows: Vec<Vec<String>>) -> String {
    let mut header = vec![first_column];
    header.extend_from_slice(T::COLUMNS);
    Table::new(header).rows(rows).trimmed().escaped_text()
}

fn totals<T: Point>(kind: &str, all: &[Series<T>]) -> Option<String> {
    let rows: Vec<_> = all.iter().map(|series| row(title(series), Some(&series.total))).collect();
    (!rows.is_empty()).then(|| table::<T>(kind, rows))
}

/// A gap takes one row, however long it is.
fn steps<T: Point>(series: &Series<T>, times: &[u64], zone: &TimeZone) -> String {
    let mut points: Vec<_> = times.iter().zip(&series.points).collect();
    points.dedup_by(|next, previous| next.1.is_none() && previous.1.is_none());

    let mut rows: Vec<_> = points.into_iter().map(|(start, point)| row(time(*start, zone), point.as_ref())).collect();
    rows.push(row("Total".into(), Some(&series.total)));
    format!("{}\n{}", title(series).one_line(), table::<T>("FROM", rows))
}

fn text(report: &Report, has_steps: bool, zone: &TimeZone) -> String {
    let Report { times, sites, workloads, machines, processes, problems, .. } = report;
    let mut sections: Vec<String> = Vec::new();

    if has_steps {
        sections.extend(sites.iter().map(|series| steps(series, times, zone)));
        sections.extend(workloads.iter().chain(machines).map(|series| steps(series, times, zone)));
        sections.extend(processes.iter().map(|series| steps(series, times, zone)));
    } else {
        sections.extend(totals("SITE", sites));
        sections.extend(totals("WORKLOAD", workloads));
        sections.extend(totals("MACHINE", machines));
        sections.extend(totals("SKIFF PROCESS", processes));
    }

    if !problems.is_empty() {
        let rows = problems.iter().map(|problem| [time(problem.time, zone), problem.summary.clone()]);
        sections.push(Table::new(["BEGAN", "PROBLEM"]).rows(rows).escaped_text());
    }
    sections.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn a_gap_differs_from_a_quiet_minute() {
        let slow =
            json!({"requests": 9, "errors": 1, "p50Ms": 0.4, "p95Ms": 80.0, "slowestMs": 12000.0, "incomplete": true});
        let points = json!([null, null, {}, slow.clone()]);
        let site =
            json!({"namespace": "shop", "name": "a.example", "service": "web--site", "total": slow, "points": points});
        let report: Report = skiff_json::from_value(json!({"times": [0, 60, 120, 180], "sites": [site]})).unwrap();

        let printed = text(&report, true, &TimeZone::UTC);
        let lines: Vec<_> = printed.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        let expected = [
            "a.example in shop (web)",
            "FROM REQUESTS ERRORS P50 P95 SLOWEST NOTE",
            "1970-01-01 00:00 - - - - - no data",
            "1970-01-01 00:02 0 0 - - -",
            "1970-01-01 00:03 9 1 1 ms 80 ms 12.0 s incomplete",
            "Total 9 1 1 ms 80 ms 12.0 s incomplete",
        ];
        assert_eq!(lines, expected);
    }

    #[test]
    fn a_url_names_its_host() {
        for name in ["a.example", "https://a.example", "http://a.example:8080/cart"] {
            assert_eq!(without_url(name), "a.example");
        }
    }
}
