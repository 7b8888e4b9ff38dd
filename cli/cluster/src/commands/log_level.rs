//! `skiff log-level`: shows or changes the log filter of running servers, agents and data planes.

use anyhow::ensure;
use futures_util::{StreamExt as _, stream};
use skiff_base::escape::Escape as _;
use skiff_client::Api;
use skiff_console::print::print_text;
use skiff_console::table::{Column, Table};
use skiff_operations::connection::KubeconfigArgs;
use skiff_operations::debug;
use skiff_routes::debug::{DebugRequest, MachineReport};
use std::collections::BTreeSet;
use std::process::ExitCode;
use tracing_subscriber::EnvFilter;

const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];
/// The levels of everything that a filter does not name.
const BASE_FILTER: &str = "info,boringtun=off,jiff=error,object_store=warn,rustic_core=off";
const MACHINES_AT_ONCE: usize = 16;

/// Show or change the log level of running servers and nodes, until they restart
#[derive(clap::Args, Debug)]
pub struct Options {
    /// A level for Skiff's own code (error, warn, info, debug or trace), or a filter as in SKIFF_LOG
    #[arg(value_parser = parse_filter)]
    filter: Option<String>,
    /// Restore the filter that each process started with
    #[arg(long, conflicts_with = "filter")]
    reset: bool,
    /// Only this server or node [default: all]
    #[arg(long, value_name = "NAME")]
    machine: Option<String>,
    #[command(flatten)]
    cluster: KubeconfigArgs,
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let api = options.cluster.api()?;
    let mut machines = debug::machines(&api).await?;
    machines.sort_by(|a, b| a.name.cmp(&b.name));

    if let Some(name) = &options.machine {
        let known: BTreeSet<_> = machines.iter().map(|machine| machine.name.as_str()).collect();
        let names = Vec::from_iter(known);
        ensure!(names.contains(&name.as_str()), "no machine is named {name:?}; the cluster has {}", names.join(", "));
        machines.retain(|machine| machine.name == *name);
    }

    let request = DebugRequest { log_filter: options.filter.or(options.reset.then(String::new)), with_log: false };
    if request.log_filter.is_some() {
        let changes = stream::iter(machines).map(|machine| change(&api, machine, &request));
        machines = changes.buffered(MACHINES_AT_ONCE).collect().await;
    }

    print_text(&table(&machines))?;
    let errors: Vec<_> = machines.iter().flat_map(debug::errors).collect();
    for error in &errors {
        eprintln!("error: {}", error.one_line());
    }
    Ok(if errors.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn change(api: &Api, machine: MachineReport, request: &DebugRequest) -> MachineReport {
    match debug::query(api, &machine, request).await {
        Ok(processes) => MachineReport { processes, error: None, ..machine },
        Err(error) => MachineReport { processes: Vec::new(), error: Some(format!("{error:#}")), ..machine },
    }
}

fn table(machines: &[MachineReport]) -> String {
    let rows = machines.iter().flat_map(|machine| {
        let reports = machine.processes.iter().filter(|report| report.error.is_none());
        reports.map(move |report| [&machine.name, &report.process, &report.log_filter])
    });
    Table::new(["MACHINE", "PROCESS", "FILTER"]).columns([Column::Fit, Column::Fixed(10)]).rows(rows).escaped_text()
}

/// Converts the argument to a complete filter.
///
/// In `SKIFF_LOG`, any unknown word is a target, and a filter without a default level disables all other targets. So
/// a typo would silence the log.
fn parse_filter(text: &str) -> Result<String, String> {
    let is_level = |word: &str| LEVELS.iter().any(|level| level.eq_ignore_ascii_case(word));
    let directives: Vec<_> = text.split(',').map(str::trim).collect();

    for directive in &directives {
        let is_target = directive.starts_with("skiff") || directive.contains(['=', '[']) || directive.contains("::");
        if !is_level(directive) && !is_target {
            return Err(format!("{directive:?} is not a level; use {}, TARGET=LEVEL or --reset", LEVELS.join(", ")));
        }
    }

    let filter = match directives[..] {
        [level] if is_level(level) => format!("{BASE_FILTER},skiff={level}"),
        _ if directives.iter().copied().any(is_level) => directives.join(","),
        _ => format!("{BASE_FILTER},{}", directives.join(",")),
    };
    EnvFilter::try_new(&filter).map_err(|error| error.to_string())?;
    Ok(filter)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_always_has_a_default_level() {
        let cases = [
            ("debug", "info,boringtun=off,jiff=error,object_store=warn,rustic_core=off,skiff=debug"),
            ("WARN", "info,boringtun=off,jiff=error,object_store=warn,rustic_core=off,skiff=WARN"),
            ("skiff_pods=debug", "info,boringtun=off,jiff=error,object_store=warn,rustic_core=off,skiff_pods=debug"),
            ("skiff_pods", "info,boringtun=off,jiff=error,object_store=warn,rustic_core=off,skiff_pods"),
            ("warn, h2=trace", "warn,h2=trace"),
            (
                "[pod{pod=shop/web}]=debug",
                "info,boringtun=off,jiff=error,object_store=warn,rustic_core=off,[pod{pod=shop/web}]=debug",
            ),
        ];
        for (text, expected) in cases {
            assert_eq!(parse_filter(text).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn typos_are_rejected() {
        for text in ["degub", "warning", "reset", "", "info,degub", "skiff=degub", "a=b=c"] {
            assert!(parse_filter(text).is_err(), "{text}");
        }
    }
}
