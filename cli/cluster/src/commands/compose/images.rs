//! `skiff compose images`: the images that the project's containers run.

use super::output::{FormatArgs, table};
use jiff::Timestamp;
use skiff_console::units::{coarse_duration, decimal_bytes};
use skiff_projects::listings::images::{ImageRow, image_rows};
use skiff_projects::project::source::ProjectSource;

const SHORT_ID_LENGTH: usize = 12;
const UNKNOWN: &str = "N/A";

/// List the images of the project's containers
#[derive(clap::Args, Debug)]
#[command(mut_arg("quiet", |arg| arg.help("Print only the image IDs")))]
pub struct ImagesArgs {
    /// Only these services
    pub services: Vec<String>,
    #[command(flatten)]
    output: FormatArgs,
}

fn cells(row: &ImageRow) -> [String; 7] {
    let or_unknown = |text: Option<String>| text.filter(|text| !text.is_empty()).unwrap_or(UNKNOWN.into());
    let created = row.created.as_ref().and_then(|time| time.parse::<Timestamp>().ok());
    let age_ms = created.and_then(|time| u64::try_from(Timestamp::now().duration_since(time).as_millis()).ok());

    [
        row.container_name.clone(),
        row.repository.clone(),
        if row.tag.is_empty() { "<none>".into() } else { row.tag.clone() },
        or_unknown(row.platform.clone()),
        or_unknown(Some(row.bare_id().chars().take(SHORT_ID_LENGTH).collect())),
        or_unknown(row.size.map(|bytes| decimal_bytes(bytes).replace(' ', ""))),
        or_unknown(age_ms.map(|ms| format!("{} ago", coarse_duration(ms)))),
    ]
}

pub async fn run(project: &ProjectSource, args: &ImagesArgs) -> anyhow::Result<()> {
    let objects = &project.connect_for(&args.services).await?;
    let rows = image_rows(objects, &args.services).await?;

    let ids: Vec<_> = rows.iter().map(ImageRow::bare_id).filter(|id| !id.is_empty()).collect();
    let header = ["CONTAINER", "REPOSITORY", "TAG", "PLATFORM", "IMAGE ID", "SIZE", "CREATED"];
    args.output.print(&rows, ids.iter(), table(header, rows.iter().map(cells)))
}
