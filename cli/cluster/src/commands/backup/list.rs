//! `skiff backup list`: the backups of the servers, of a folder or of a bucket.

use anyhow::{Context as _, ensure};
use skiff_backup::Stored;
use skiff_console::print::JsonArgs;
use skiff_console::table::{Column, Table};
use skiff_console::units::binary_bytes;
use skiff_operations::backups::explain;
use skiff_operations::connection::ClusterArgs;
use skiff_restore::coverage;
use skiff_restore::s3::S3Args;
use skiff_routes::backup::{BUCKET, STATUS};
use std::collections::BTreeMap;

/// List the backups of the cluster's servers and of their bucket, oldest first
#[derive(clap::Args, Debug)]
pub struct ListArgs {
    /// A folder or s3://BUCKET/FOLDER to list without asking the cluster
    place: Option<String>,
    #[command(flatten)]
    output: JsonArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten, next_help_heading = "S3")]
    s3: S3Args,
}

pub async fn run(args: ListArgs) -> anyhow::Result<()> {
    let mut backups = match &args.place {
        Some(url) if url.starts_with("s3://") => args.s3.bucket(url)?.list().await?,
        Some(dir) => {
            ensure!(std::path::Path::new(dir).is_dir(), "{dir} is not a folder; for a file, use `skiff backup verify`");
            skiff_backup::list_folder(dir.as_ref())?
        }
        None => list_cluster_backups(&args.cluster).await.context(
            "cannot ask the cluster; to list a folder or a bucket, name it, as in `skiff backup list /var/lib/skiff/backups`",
        )?,
    };
    if args.place.is_some() && !backups.is_empty() {
        eprintln!("note: a backup may lack volumes, folders and images; `skiff backup verify FILE` names them");
    }

    backups.sort_by_key(|backup| backup.modified);
    args.output.print(&backups, || table(&backups))
}

fn table(backups: &[Stored]) -> String {
    let rows = backups.iter().map(|Stored { location, server, bytes, modified }| {
        [format!("{modified:.0}"), binary_bytes(*bytes), server.as_deref().unwrap_or("-").to_owned(), location.clone()]
    });
    let columns = [Column::Fixed(20), Column::Right(10)];
    Table::new(["CREATED", "SIZE", "SERVER", "LOCATION"]).columns(columns).gaps(&[2]).rows(rows).text()
}

async fn list_cluster_backups(cluster: &ClusterArgs) -> anyhow::Result<Vec<Stored>> {
    let api = cluster.api()?;
    let status = api.request(&STATUS, &()).await.map_err(explain)?;
    if let Some(problem) = status.problem() {
        eprintln!("warning: {problem}");
    }
    let retained: BTreeMap<_, _> = status.servers.iter().flat_map(|server| server.held.clone()).collect();
    let mut backups: Vec<_> = status.servers.iter().flat_map(|server| server.files.clone()).collect();
    match api.request(&BUCKET, &()).await {
        Ok(objects) => backups.extend(objects),
        Err(error) => eprintln!("warning: {error:#}"),
    }

    for (location, items) in backups.iter().filter_map(|backup| retained.get_key_value(&backup.location)) {
        eprintln!("note: {location} has expired, and is kept for the last good copy of {items}");
    }
    for backup in &backups {
        for volume in status.torn_in(backup) {
            let volume = status.name_of(volume);
            eprintln!("warning: the copy of {volume} in {} is not consistent", backup.location);
        }
        let losses = status.servers.iter().flat_map(|server| &server.losses);
        for loss in losses.filter(|loss| loss.backups.iter().any(|name| name == backup.name())) {
            eprintln!("warning: the copy of {} in {} has lost data", loss.content, backup.location);
        }
    }

    coverage::print(skiff_backup::schedule_gaps(&status));
    Ok(backups)
}
