//! `skiff compose stop`: stops services, and keeps their settings and volumes.

use super::flags::StopArgs;
use skiff_deploy::services::lifecycle::{self, StopOptions};
use skiff_projects::project::source::ProjectSource;
use skiff_projects::volumes::migration::ensure_volumes_are_mounted;

pub async fn run(project: &ProjectSource, args: StopArgs) -> anyhow::Result<()> {
    let options = StopOptions::from(args);
    let objects = &project.connect_for(&options.services).await?;

    ensure_volumes_are_mounted(objects, &options.services).await?;
    lifecycle::stop(objects, &options).await
}
