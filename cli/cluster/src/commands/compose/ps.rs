//! `skiff compose ps`: the project's pods, and the addresses of their published ports.

use super::output::{FormatArgs, container_table, print_names};
use skiff_projects::containers::names_with_parts;
use skiff_projects::listings::containers::container_rows;
use skiff_projects::project::source::ProjectSource;

/// List the project's pods and published ports
#[derive(clap::Args, Debug)]
pub struct PsArgs {
    /// Only these services
    #[arg(value_name = "SERVICES")]
    names: Vec<String>,
    /// Also list stopped services, which have no pod
    #[arg(short, long)]
    all: bool,
    /// Print the names of the services
    #[arg(long)]
    services: bool,
    /// Only containers in this state: running, exited, restarting, created or removing
    #[arg(long, visible_alias = "filter", value_parser = parse_state)]
    status: Vec<String>,
    #[command(flatten)]
    output: FormatArgs,
}

fn parse_state(text: &str) -> Result<String, &'static str> {
    match text.trim_start_matches("status=") {
        state @ ("running" | "exited" | "restarting" | "created" | "removing" | "paused" | "dead") => Ok(state.into()),
        _ => Err("expected running, exited, restarting, created or removing"),
    }
}

pub async fn run(project: &ProjectSource, args: &PsArgs) -> anyhow::Result<()> {
    let objects = &project.connect()?;
    let mut rows = container_rows(objects, args.all || !args.status.is_empty()).await?;
    let names = names_with_parts(objects, &args.names).await?;
    rows.retain(|row| names.is_empty() || names.contains(&row.service));
    rows.retain(|row| args.status.is_empty() || args.status.iter().any(|state| state == row.status.docker_name()));
    // Scripts take a name as the sign that the service is up.
    if (args.services || args.output.quiet) && !args.all && args.status.is_empty() {
        rows.retain(|row| matches!(row.status.docker_name(), "running" | "restarting"));
    }
    if args.services {
        return print_names(rows.iter().map(|row| &row.service));
    }

    args.output.print(&rows, rows.iter().map(|row| &row.name), container_table(&rows))
}
