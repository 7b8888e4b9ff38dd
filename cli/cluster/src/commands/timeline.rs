//! `skiff timeline`: prints the history of failovers, rollouts and leader changes.

use anyhow::bail;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use skiff_base::escape::Escape as _;
use skiff_client::{Api, Error};
use skiff_console::print::JsonArgs;
use skiff_console::table::{Column, Table};
use skiff_console::units::precise_duration;
use skiff_operations::connection::ClusterArgs;
use skiff_routes::timeline::{Filter, Incident, IncidentType, Outcome, Phase, REPORT, Rates, Report, Step};
use skiff_types::plural::count;
use std::fmt::Write as _;
use std::process::ExitCode;
use std::time::Duration;

/// Show past failovers, rollouts and leader changes, with the duration of each step
#[derive(clap::Args, Debug)]
#[command(mut_arg("namespace", |arg| arg.help("Namespace [default: all, or the kubeconfig's if you may not read all]")))]
pub struct Options {
    /// KIND/NAME of a node, workload, pod or server [default: list all, and show the newest]
    #[arg(num_args = 0..=2)]
    resource: Vec<String>,
    /// Only incidents of this last period, such as 30m or 12h
    #[arg(long, value_name = "DURATION", value_parser = skiff_types::duration::parse)]
    since: Option<Duration>,
    #[command(flatten)]
    output: JsonArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let parts: Vec<_> = options.resource.iter().flat_map(|word| word.split('/')).collect();
    let subject = match parts[..] {
        [] => None,
        [kind, name] if !kind.is_empty() && !name.is_empty() => Some((kind, name)),
        _ => bail!("specify KIND/NAME, such as node/worker-1 or deployment/web"),
    };

    let api = options.cluster.api()?;
    let namespace = options.cluster.namespace.as_deref();
    let report = match fetch(&api, namespace.unwrap_or_default()).await {
        // COMPAT(0.4): a denial by those servers arrives as `Unsupported`.
        Err(Error::Forbidden(_) | Error::Unsupported(_)) if namespace.is_none() => fetch(&api, &api.namespace).await,
        other => other,
    };
    let Report { now_ms, mut incidents, .. } = report?;

    let since_ms = options.since.and_then(|since| now_ms.checked_sub_unsigned(since.as_millis() as u64));
    incidents.retain_mut(|incident| {
        since_ms.is_none_or(|since_ms| incident.end_ms.unwrap_or(now_ms) >= since_ms)
            && subject.is_none_or(|(kind, name)| narrow(incident, kind, name))
    });
    if incidents.is_empty() {
        eprintln!("No matching failover, rollout or leader change is recorded.");
    }

    let zone = TimeZone::system();
    options.output.print(&incidents, || match (subject, incidents.first()) {
        (None, Some(newest)) => format!("{}\n{}", table(&incidents, &zone), details(newest, &zone)),
        _ => incidents.iter().rev().map(|incident| details(incident, &zone)).collect::<Vec<_>>().join("\n"),
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Requests the [`Report`] of a namespace, or of all if it is empty.
async fn fetch(api: &Api, namespace: &str) -> Result<Report, Error> {
    api.request(&REPORT, &Filter { namespace: namespace.into(), ..Filter::default() }).await
}

/// Whether a kind as a user typed it means `kind`.
fn is_kind(input: &str, kind: &str) -> bool {
    let input = input.split('.').next().unwrap_or_default().to_lowercase();
    let short_names =
        [("no", "Node"), ("po", "Pod"), ("deploy", "Deployment"), ("sts", "StatefulSet"), ("ds", "DaemonSet")];
    let other_aliases = [("rs", "ReplicaSet"), ("rc", "ReplicationController"), ("member", "Server")];
    let is_alias = short_names.iter().chain(&other_aliases).any(|pair| *pair == (input.as_str(), kind));
    is_alias || input.strip_prefix(&kind.to_lowercase()).is_some_and(|rest| ["", "s"].contains(&rest))
}

/// Reduces an incident to what concerns an object, and returns whether anything does.
fn narrow(incident: &mut Incident, kind: &str, name: &str) -> bool {
    let is_named = incident.name == name || incident.former_leader.as_deref() == Some(name);
    if is_named && is_kind(kind, &incident.kind) {
        return true;
    }
    incident.workloads.retain(|workload| {
        let has_pod = is_kind(kind, "Pod") && workload.pods.iter().any(|pod| pod.name == name);
        has_pod || (workload.name == name && is_kind(kind, &workload.kind))
    });
    !incident.workloads.is_empty()
}

fn time(ms: i64, zone: &TimeZone) -> String {
    let zoned = Timestamp::from_millisecond(ms).unwrap_or_default().to_zoned(zone.clone());
    zoned.strftime("%Y-%m-%d %H:%M:%S%.3f %Z").to_string()
}

/// The kind of an owner reference is free text.
fn object(kind: &str, namespace: &str, name: &str) -> String {
    let name = format!("{}/{name}", kind.to_lowercase()).escape_debug().to_string();
    if namespace.is_empty() { name } else { format!("{name} in {namespace}") }
}

fn title(incident: &Incident) -> String {
    let object = object(&incident.kind, &incident.namespace, &incident.name);
    match incident.r#type {
        IncidentType::Failover => format!("Failover of {object}"),
        IncidentType::Rollout => format!("Rollout of {object}"),
        IncidentType::Leader => format!("Leader change to {object}"),
        IncidentType::Unknown => format!("Incident of {object}"),
    }
}

fn result(incident: &Incident) -> String {
    let elapsed = |ms: i64| precise_duration(ms - incident.start_ms);
    let failure =
        incident.workloads.iter().find_map(|workload| workload.failure.as_deref()).map(|text| text.one_line());
    let unready: u32 = incident.workloads.iter().map(|workload| workload.unready()).sum();

    let mut summary = match (incident.r#type, incident.outcome.zip(incident.end_ms)) {
        (IncidentType::Failover, None) => "the node is still lost".into(),
        (_, None) if failure.is_some() => "failing".into(),
        (_, None) => "in progress".into(),
        (IncidentType::Leader, Some((_, ms))) => {
            let former = incident.former_leader.as_ref().map(|name| format!(" from {name}")).unwrap_or_default();
            format!("took over{former} after {}, term {}", elapsed(ms), incident.term.unwrap_or(0))
        }
        (_, Some((Outcome::Returned, ms))) => format!("the node returned after {}", elapsed(ms)),
        (_, Some((Outcome::Complete, ms))) => format!("complete after {}", elapsed(ms)),
        (_, Some((Outcome::Superseded, ms))) if failure.is_some() => {
            format!("failed, and replaced after {}", elapsed(ms))
        }
        (_, Some((Outcome::Superseded, ms))) => format!("superseded after {}", elapsed(ms)),
        (_, Some((Outcome::Unknown, ms))) => format!("ended after {}", elapsed(ms)),
        (_, Some((Outcome::Deleted, ms))) => format!("deleted after {}", elapsed(ms)),
    };

    let has_ended = incident.outcome.is_some_and(|outcome| outcome != Outcome::Complete);
    match (incident.r#type, failure) {
        (IncidentType::Failover, Some(failure)) => summary = format!("not replaced: {failure}; {summary}"),
        (_, Some(failure)) => summary = format!("{summary}: {failure}"),
        _ if unready > 0 && has_ended => {
            summary = format!("{summary}; {} never became ready", count(unready, "new pod"))
        }
        _ => {}
    }

    if let Some(cause) = &incident.cause {
        return format!("{summary}; {}", cause.one_line());
    }
    incident.recovered_ms.map_or(summary.clone(), |ms| format!("replacements ready after {}; {summary}", elapsed(ms)))
}

/// Oldest first, so that the newest is next to the prompt.
fn table(incidents: &[Incident], zone: &TimeZone) -> String {
    let rows =
        incidents.iter().rev().map(|incident| [time(incident.start_ms, zone), title(incident), result(incident)]);
    Table::new(["TIME", "INCIDENT", "RESULT"]).rows(rows).text()
}

/// The columns are fixed, because other lines stand between the steps of an incident.
fn step_line(cells: impl IntoIterator<Item = impl Into<String>>) -> String {
    let columns = [Column::Fixed(20), Column::Right(12), Column::Right(12), Column::Right(12), Column::Right(6)];
    format!("    {}", Table::without_header().columns(columns).gaps(&[0]).rows([cells]).text())
}

fn phase_line(phase: &Phase, start_ms: i64, has_pods: bool) -> String {
    let name = match phase.step {
        Step::Detection => "Detection",
        Step::Election => "Election",
        Step::Takeover => "Takeover",
        Step::Withdrawal => "Endpoint withdrawal",
        Step::Creation => "Pod creation",
        Step::Scheduling => "Scheduling",
        Step::Fence => "Fencing",
        Step::Attach => "Volume attach",
        Step::Start => "Container start",
        Step::Readiness => "Readiness",
        Step::Endpoint => "Endpoint added",
        Step::Restoration => "Endpoint restored",
        Step::Unknown => "Unknown step",
    };

    let [from, to, longest] =
        [phase.from_ms - start_ms, phase.to_ms - start_ms, phase.longest_ms].map(precise_duration);
    let pods = has_pods.then(|| phase.count.to_string());
    step_line([name.to_owned(), from, to, longest].into_iter().chain(pods))
}

fn traffic_line(rates: &Rates) -> String {
    let total = |rates_per_s: &[f64]| rates_per_s.iter().sum::<f64>() * rates.step_ms as f64 / 1000.0;
    let span = precise_duration(rates.step_ms * rates.requests.len() as i64);
    format!("  Ingress: {:.0} requests in {span}, {:.0} failed\n", total(&rates.requests), total(&rates.errors))
}

fn details(incident: &Incident, zone: &TimeZone) -> String {
    let mut text = format!("{} at {}\n  {}\n", title(incident), time(incident.start_ms, zone), result(incident));
    text += &step_line(["STEP", "FROM", "TO", "LONGEST", "PODS"]);
    text.extend(incident.phases.iter().map(|phase| phase_line(phase, incident.start_ms, false)));

    for workload in &incident.workloads {
        if incident.r#type == IncidentType::Failover {
            let name = object(&workload.kind, &workload.namespace, &workload.name);
            let replaced = workload.replaced();
            let _ = writeln!(text, "  {name}: {} on the node, {replaced} replaced", workload.replicas);
        }
        text.extend(workload.all_phases().iter().map(|phase| phase_line(phase, incident.start_ms, true)));
    }

    text.extend(incident.traffic.as_ref().map(traffic_line));
    if incident.other_nodes > 0 {
        let _ = writeln!(text, "  Not listed: {} lost within a minute.", count(incident.other_nodes, "more node"));
    }
    if incident.interrupted {
        text.push_str("  Recording was interrupted, as by a leader change: steps may be missing and the end late.\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    fn failover() -> Incident {
        let phase = |step: &str, from: i64, to: i64| json!({"step": step, "fromMs": from, "toMs": to, "longestMs": to - from, "count": 1});
        let incident = json!({"kind": "Node", "name": "a", "startMs": 1000, "recoveredMs": 2612, "endMs": 3_601_000,
            "outcome": "returned", "phases": [phase("detection", 1000, 2050)],
            "traffic": {"stepMs": 500, "requests": [100.0, 80.0], "errors": [0.0, 6.0]},
            "workloads": [
                {"kind": "Deployment", "namespace": "d", "name": "web", "replicas": 1, "pods": [{"name": "web-x"}],
                    "phases": [phase("creation", 2050, 2560), phase("readiness", 2600, 2612)]},
                {"kind": "Odd\u{1b}[2J", "namespace": "d", "name": "db", "replicas": 2}]});
        skiff_json::from_value(incident).unwrap()
    }

    #[test]
    fn prints_each_step_relative_to_the_start() {
        let expected = r"Failover of node/a at 1970-01-01 00:00:01.000 UTC
  replacements ready after 1612 ms; the node returned after 1h
    STEP                        FROM          TO     LONGEST  PODS
    Detection                   0 ms     1050 ms     1050 ms
  deployment/web in d: 1 on the node, 1 replaced
    Pod creation             1050 ms     1560 ms      510 ms     1
    Readiness                1600 ms     1612 ms       12 ms     1
  odd\u{1b}[2j/db in d: 2 on the node, 0 replaced
  Ingress: 90 requests in 1000 ms, 3 failed
";

        assert_eq!(details(&failover(), &TimeZone::UTC), expected);
    }

    #[test]
    fn a_result_names_what_did_not_work() {
        let created = json!([{"step": "creation", "fromMs": 0, "toMs": 1, "longestMs": 1, "count": 1}]);

        for (r#type, outcome, failure, expected) in [
            ("rollout", "superseded", Some("x"), "failed, and replaced after 5 ms: x"),
            ("rollout", "superseded", None, "superseded after 5 ms; 1 new pod never became ready"),
            ("failover", "returned", Some("x"), "not replaced: x; the node returned after 5 ms"),
        ] {
            let workloads = json!([{"failure": failure, "phases": created}]);
            let incident = json!({"type": r#type, "outcome": outcome, "endMs": 5, "workloads": workloads});
            assert_eq!(result(&skiff_json::from_value(incident).unwrap()), expected);
        }
    }

    #[test]
    fn selects_by_kind_and_name() {
        for (kind, name, workloads) in [
            ("no", "a", Some(2)),
            ("Nodes", "a", Some(2)),
            ("deployments.apps", "web", Some(1)),
            ("pod", "web-x", Some(1)),
            ("node", "web", None),
            ("sts", "web", None),
        ] {
            let mut incident = failover();
            assert_eq!(
                narrow(&mut incident, kind, name).then_some(incident.workloads.len()),
                workloads,
                "{kind}/{name}"
            );
        }
    }
}
