//! `skiff image`: manages images in the cluster registry, which nodes can run without an external registry.

use skiff_console::print::{JsonArgs, print_text};
use skiff_console::progress::ProgressArgs;
use skiff_console::table::Table;
use skiff_console::units::decimal_bytes;
use skiff_json::json;
use skiff_operations::connection::ClusterArgs;
use skiff_operations::image_progress::{PullStep, describe, share};
use skiff_operations::push::{self, read_docker_config};
use skiff_proto::fleet as pb;
use skiff_runtime::image::PullProgress;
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
    Push(push::PushArgs),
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

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    match options.verb {
        Verb::Import { file, progress, cluster } => {
            let api = cluster.api()?;
            let step = progress.step(format!("importing {}", file.display()));
            if let Some(metadata) = file.metadata().ok().filter(|metadata| metadata.is_file()) {
                step.bytes().set_length(metadata.len());
            }
            let records = api.put_image_with_progress(&file, push::counter(&step)).await?;
            drop(step);

            for record in records {
                print_text(&format!("imported {}\n", describe(&record)))?;
            }
        }
        Verb::Pull { name, docker_config, progress, cluster } => {
            // Credential helpers run here, and the server gets only the one registry's credentials.
            let image = skiff_runtime::image::ImageName::parse(&name)?;
            let credentials =
                skiff_runtime::image::Credentials::from_user_config(&read_docker_config(docker_config)?, &image);
            let docker_config = credentials.map(|credentials| credentials.to_docker_config(&image)).unwrap_or_default();

            let api = cluster.api()?;
            let pull = PullStep::start(progress, &name);
            let on_progress = |&pb::PullProgress { layers, layers_total, bytes, bytes_total, .. }: &_| {
                pull.update(PullProgress { layers, layers_total, bytes, bytes_total, ..PullProgress::default() });
            };
            let record = api.pull_image(&name, docker_config, on_progress).await?;
            drop(pull);

            print_text(&format!("pulled {}\n", describe(&record)))?;
        }
        Verb::Push(args) => print_text(&push::run(args).await?)?,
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

/// An image in the output of `-o json`.
fn entry(pb::ImageRecord { reference, digest, manifest, created, size, .. }: &pb::ImageRecord) -> skiff_json::Value {
    json!({"name": reference, "id": digest, "manifest": manifest, "created": created, "sizeBytes": size})
}

/// Formats images with the columns of `docker image ls`.
fn table(images: &[pb::ImageRecord]) -> String {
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
    fn formats_pull_progress() {
        let check = |layers, bytes, bytes_total, expected: Option<&str>| {
            let progress = PullProgress { layers, layers_total: 2, bytes, bytes_total, ..PullProgress::default() };
            assert_eq!(share(progress).as_deref(), expected);
        };

        check(0, 0, 0, None);
        check(0, 9, 200, Some("0%, 0 of 2 layers"));
        check(1, 119, 200, Some("50%, 1 of 2 layers"));
        check(2, 200, 200, Some("100%, 2 of 2 layers"));
    }

    #[test]
    fn formats_image_table() {
        let image = |reference: &str, size| pb::ImageRecord {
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
