//! `skiff compose ls`: the projects in the cluster.

use super::output::{FormatArgs, table};
use anyhow::Context as _;
use skiff_projects::listings::projects::{ProjectRow, project_rows};
use skiff_projects::project::source::ProjectSource;

/// List the projects that have running services
#[derive(clap::Args, Debug)]
pub struct LsArgs {
    /// Also list stopped projects
    #[arg(short, long)]
    all: bool,
    #[command(flatten)]
    output: FormatArgs,
}

pub async fn run(project: &ProjectSource, args: &LsArgs) -> anyhow::Result<()> {
    let objects = &project.connect_to(String::new())?;
    let mut rows = project_rows(objects).await.context("listing the projects; -n limits this to one namespace")?;
    rows.retain(|row| args.all || row.running > 0);

    let cells =
        |row: &ProjectRow| [row.name.clone(), row.namespace.clone(), row.services.to_string(), row.running.to_string()];
    let text = table(["NAME", "NAMESPACE", "SERVICES", "RUNNING"], rows.iter().map(cells));
    args.output.print(&rows, rows.iter().map(|row| &row.name), text)
}
