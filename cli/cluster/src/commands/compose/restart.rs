//! `skiff compose restart`: restarts containers, without applying changes of the file.

use super::flags::StopArgs;
use skiff_deploy::services::lifecycle::{self, StopOptions};
use skiff_projects::actions::refresh;
use skiff_projects::project::source::ProjectSource;
use skiff_projects::volumes::migration::ensure_volumes_are_mounted;
use skiff_projects::volumes::staging;

pub async fn run(project: &ProjectSource, args: StopArgs) -> anyhow::Result<()> {
    let options = StopOptions::from(args);
    let objects = &project.connect_for(&options.services).await?;

    ensure_volumes_are_mounted(objects, &options.services).await?;
    staging::ensure_project_is_settled(objects).await?;
    refresh::copies(objects, project, &options.services, options.waiting, "restart").await;
    lifecycle::restart(objects, &options).await
}
