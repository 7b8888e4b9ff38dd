//! `skiff compose cp`: copies files between this machine and a container, with the container's `tar`.

use anyhow::{Context as _, bail, ensure};
use skiff_projects::containers;
use skiff_projects::containers::copy::{download, extract, split, upload_to};
use skiff_projects::containers::unpack::unpack;
use skiff_projects::project::source::ProjectSource;
use std::io;

/// Copy files between a service's container and this machine
#[derive(clap::Args, Debug)]
pub struct CpArgs {
    /// SERVICE:PATH, a local path, or - for a tar archive on stdin; FOLDER/. copies only the content
    source: String,
    /// A local path, SERVICE:PATH, or - for a tar archive on stdout
    destination: String,
    /// Which replica, from 1 [default: from the first, or to all]
    #[arg(long)]
    index: Option<usize>,
    /// Keep the owners of the files
    #[arg(short, long)]
    archive: bool,
}

fn remote(argument: &str) -> Option<(&str, String)> {
    let (service, path) = argument.split_once(':').filter(|(service, _)| !service.contains('/'))?;
    Some((service, format!("/{}", path.trim_start_matches('/'))))
}

pub async fn run(project: &ProjectSource, args: CpArgs) -> anyhow::Result<()> {
    let objects = &project.connect()?;
    match (remote(&args.source), remote(&args.destination)) {
        (Some((service, path)), None) => {
            let container = containers::running(objects, service, args.index).await?.remove(0);
            let (dir, name) = split(&path);
            let mut archive = download(objects, &container, dir, name, u64::MAX).await?;
            if args.destination == "-" {
                io::copy(&mut archive, &mut io::stdout())?;
                return Ok(());
            }
            unpack(archive, name, &args.destination, args.archive)
                .with_context(|| format!("writing {}", args.destination))
        }
        (None, Some((service, path))) => {
            let containers = containers::running(objects, service, args.index).await?;
            if args.source == "-" {
                ensure!(containers.len() == 1, "stdin can go to only one replica; choose it with --index");
                return extract(objects, &containers[0], &path, Box::new(io::stdin()), args.archive).await;
            }

            for container in &containers {
                upload_to(objects, container, &args.source, &path, args.archive).await?;
            }
            Ok(())
        }
        _ => bail!("give exactly one of the two paths as SERVICE:PATH"),
    }
}
