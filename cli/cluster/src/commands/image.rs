//! `skiff image`: manages images in the cluster registry, which nodes can run without an external registry.

use crate::machine::Machine;
use anyhow::Context as _;
use skiff_client::registries::RegistryArgs;
use skiff_console::print::{JsonArgs, print_text};
use skiff_console::progress::ProgressArgs;
use skiff_console::table::Table;
use skiff_console::units::decimal_bytes;
use skiff_json::json;
use skiff_operations::connection::ClusterArgs;
use skiff_operations::image_import::{self, Imported};
use skiff_operations::image_progress::{PullStep, describe};
use skiff_operations::push::{self, Destination, read_docker_config};
use skiff_routes::images::{ImageRecord, Pull};
use std::path::PathBuf;
use std::process::ExitCode;

/// Manage images in the cluster registry
#[derive(clap::Args, Debug)]
pub struct Options {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    /// Import an image archive (docker save or OCI layout) for all nodes to use
    Import {
        /// Path to the archive
        file: PathBuf,
        #[command(flatten)]
        progress: ProgressArgs,
        #[command(flatten)]
        cluster: ClusterArgs,
    },
    /// Pull an image from its registry into the cluster
    Pull {
        /// Image reference, as in a pod spec
        name: String,
        /// Docker config file with registry credentials [default: $DOCKER_CONFIG/config.json or ~/.docker/config.json,
        /// if present]
        #[arg(long)]
        docker_config: Option<PathBuf>,
        #[command(flatten)]
        progress: ProgressArgs,
        #[command(flatten)]
        cluster: ClusterArgs,
    },
    /// Push an image from `skiff build` on this machine, or else from the cluster, to a registry
    Push(PushArgs),
    /// List images in the cluster registry
    #[command(visible_alias = "list")]
    Ls {
        #[command(flatten)]
        output: JsonArgs,
        #[command(flatten)]
        cluster: ClusterArgs,
    },
    /// Remove images from the cluster registry; running pods are unaffected
    #[command(visible_alias = "remove")]
    Rm {
        #[arg(required = true)]
        names: Vec<String>,
        #[command(flatten)]
        cluster: ClusterArgs,
    },
}

#[derive(clap::Args, Debug)]
struct PushArgs {
    /// Source image
    name: String,
    /// Destination: REGISTRY/NAME:TAG
    to: String,
    /// Docker config file with registry credentials [default: $DOCKER_CONFIG/config.json or ~/.docker/config.json, if
    /// present]
    #[arg(long)]
    docker_config: Option<PathBuf>,
    #[command(flatten)]
    registries: RegistryArgs,
    /// Data directory of `skiff build`
    #[arg(long, default_value = "/var/lib/skiff/build")]
    data_dir: PathBuf,
    #[command(flatten)]
    progress: ProgressArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub async fn run(options: Options, machine: &dyn Machine) -> anyhow::Result<ExitCode> {
    match options.verb {
        Verb::Import { file, progress, cluster } => {
            let api = cluster.api()?;
            let step = progress.step(format!("importing {}", file.display()));
            if let Some(metadata) = file.metadata().ok().filter(|metadata| metadata.is_file()) {
                step.bytes().set_length(metadata.len());
            }
            let Imported { records, warnings } = image_import::run(&api, &file, push::counter(&step)).await?;
            drop(step);

            for record in records {
                print_text(&format!("imported {}\n", describe(&record)))?;
            }
            for warning in warnings {
                eprintln!("warning: {warning}");
            }
        }
        Verb::Pull { name, docker_config, progress, cluster } => {
            // Credential helpers run here, and the server gets only the one registry's credentials.
            let image = skiff_oci::ImageName::parse(&name)?;
            let credentials = skiff_oci::Credentials::from_user_config(&read_docker_config(docker_config)?, &image);
            let docker_config = credentials.map(|credentials| credentials.to_docker_config(&image)).unwrap_or_default();

            let api = cluster.api()?;
            let pull = PullStep::start(progress, &name);
            let request = Pull { reference: name, docker_config: String::from_utf8(docker_config)? };
            let record = api.pull_image(request, &|progress| pull.update(progress)).await?;
            drop(pull);

            print_text(&format!("pulled {}\n", describe(&record)))?;
        }
        Verb::Push(args) => push(args, machine).await?,
        Verb::Ls { output, cluster } => {
            let images = cluster.api()?.images().await?;
            output.print(&images.iter().map(entry).collect::<Vec<_>>(), || table(&images))?;
        }
        Verb::Rm { names, cluster } => {
            let api = cluster.api()?;
            for name in &names {
                let record = api.remove_image(name).await?;
                print_text(&format!("removed {}\n", record.reference))?;
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn push(args: PushArgs, machine: &dyn Machine) -> anyhow::Result<()> {
    let to = Destination::new(&args.to, &args.registries, &args.data_dir, args.docker_config, args.progress)?;

    let manifest = match machine.push_built_image(&args.data_dir, &args.name, &to).await? {
        Some(manifest) => manifest,
        None => {
            let api = args.cluster.api().with_context(|| format!("{} was not built on this machine", args.name))?;
            to.push_from_cluster(&api, &args.name).await?
        }
    };
    print_text(&format!("pushed {} ({manifest})\n", args.to))
}

/// An image in the output of `-o json`.
fn entry(ImageRecord { reference, digest, manifest, created, size, .. }: &ImageRecord) -> skiff_json::Value {
    json!({"name": reference, "id": digest, "manifest": manifest, "created": created, "sizeBytes": size})
}

/// Formats images with the columns of `docker image ls`.
fn table(images: &[ImageRecord]) -> String {
    let rows = images.iter().map(|image| {
        let id = image.digest.split(':').next_back().unwrap_or_default();
        let created = image.created.split('.').next().unwrap_or_default().trim_end_matches('Z').replace('T', " ");
        [image.reference.clone(), id.chars().take(12).collect(), created, decimal_bytes(image.size)]
    });
    Table::new(["NAME", "IMAGE ID", "CREATED", "SIZE"]).rows(rows).text()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_image_table() {
        let image = |reference: &str, size| ImageRecord {
            reference: reference.into(),
            digest: "sha256:0123456789abcdef".into(),
            size,
            created: "2026-11-25T10:00:00.123Z".into(),
            ..Default::default()
        };

        let images = [image("docker.io/library/web:1", 512), image("skiff.local/demo:latest", 12_345_678)];
        let expected = "NAME                      IMAGE ID       CREATED               SIZE\n\
                      docker.io/library/web:1   0123456789ab   2026-11-25 10:00:00   512 B\n\
                      skiff.local/demo:latest   0123456789ab   2026-11-25 10:00:00   12.3 MB\n";
        assert_eq!(table(&images), expected);
    }
}
