//! `skiff image`: manages images in the cluster registry, which nodes can run without an external registry.

use super::output::print_text;
use super::push::{self, read_docker_config};
use super::target::ClusterArgs;
use skiff_proto::fleet as pb;
use std::io::{IsTerminal as _, Write as _};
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
        cluster: ClusterArgs,
    },
    /// Push an image from `skiff build` on this machine, or else from the cluster, to a registry
    Push(push::PushArgs),
    /// List images in the cluster registry
    #[command(visible_alias = "list")]
    Ls {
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
        Verb::Import { file, cluster } => {
            for record in cluster.api()?.put_image(&file).await? {
                print_text(&format!("imported {}\n", describe(&record)))?;
            }
        }
        Verb::Pull { name, docker_config, cluster } => {
            // Credential helpers run here, and the server gets only the one registry's credentials.
            let image = skiff_runtime::image::ImageName::parse(&name)?;
            let credentials =
                skiff_runtime::image::Credentials::from_user_config(&read_docker_config(docker_config)?, &image);
            let docker_config = credentials.map(|found| found.to_docker_config(&image)).unwrap_or_default();
            let mut meter = ProgressDisplay { terminal: std::io::stderr().is_terminal(), shown: None };
            let show = |text: &str| drop(std::io::stderr().write_all(text.as_bytes()));
            let record = cluster.api()?.pull_image(&name, docker_config, |progress| show(&meter.step(progress))).await;
            show(meter.end());
            let record = record?;
            print_text(&format!("pulled {}\n", describe(&record)))?;
        }
        Verb::Push(args) => print_text(&push::run(args).await?)?,
        Verb::Ls { cluster } => print_text(&table(&cluster.api()?.images().await?))?,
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

/// Pull progress display: one updating line on a terminal, otherwise a line per layer and per 10%.
struct ProgressDisplay {
    terminal: bool,
    /// The layer count and tenths of progress last shown.
    shown: Option<(u64, u64)>,
}

impl ProgressDisplay {
    /// Returns the text to print for an update.
    fn step(&mut self, progress: &pb::PullProgress) -> String {
        let &pb::PullProgress { layers, layers_total, bytes, bytes_total, .. } = progress;
        let Some(percent) = bytes.saturating_mul(100).checked_div(bytes_total) else { return String::new() };
        let line =
            format!("{percent:>3}%  {} of {}, {layers} of {layers_total} layers", size(bytes), size(bytes_total));
        let before = self.shown.replace((layers, percent / 10));
        match self.terminal {
            true => format!("\r{line}\x1b[K"),
            false if before == self.shown => String::new(),
            false => line + "\n",
        }
    }

    fn end(&self) -> &'static str {
        if self.terminal && self.shown.is_some() { "\n" } else { "" }
    }
}

/// Formats an image record as one line.
pub fn describe(record: &pb::ImageRecord) -> String {
    format!("{} ({}, {} bytes)", record.reference, record.digest, record.size)
}

/// Formats images with the columns of `docker image ls`.
fn table(images: &[pb::ImageRecord]) -> String {
    let mut rows = vec![["NAME".to_owned(), "IMAGE ID".into(), "CREATED".into(), "SIZE".into()]];
    for image in images {
        let id = image.digest.split(':').next_back().unwrap_or_default();
        let created = image.created.split('.').next().unwrap_or_default().trim_end_matches('Z').replace('T', " ");
        rows.push([image.reference.clone(), id.chars().take(12).collect(), created, size(image.size)]);
    }
    let width = |column: usize| rows.iter().map(|r| r[column].chars().count()).max().unwrap_or(0);
    let widths = [width(0), width(1), width(2)];
    let line = |r: &[String; 4]| {
        let line = format!(
            "{:<a$}   {:<b$}   {:<c$}   {}",
            r[0],
            r[1],
            r[2],
            r[3],
            a = widths[0],
            b = widths[1],
            c = widths[2]
        );
        format!("{}\n", line.trim_end())
    };
    rows.iter().map(line).collect()
}

/// Formats a size in decimal units, as is usual for images.
pub fn size(bytes: u64) -> String {
    let units = ["B", "kB", "MB", "GB", "TB"];
    let mut value = bytes as f64;
    let mut unit = 0;
    while value >= 1000.0 && unit + 1 < units.len() {
        value /= 1000.0;
        unit += 1;
    }
    if unit == 0 { format!("{bytes} B") } else { format!("{value:.1} {}", units[unit]) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_pull_progress() {
        let check = |terminal: bool, bytes_total: u64, steps: &[(u64, u64)], expect: &str| {
            let mut meter = ProgressDisplay { terminal, shown: None };
            let step = |&(layers, bytes)| {
                meter.step(&pb::PullProgress { layers, layers_total: 2, bytes, bytes_total, image: None })
            };
            assert_eq!(steps.iter().map(step).collect::<String>() + meter.end(), expect);
        };
        check(true, 0, &[(0, 0)], "");
        check(true, 200, &[(1, 100)], "\r 50%  100 B of 200 B, 1 of 2 layers\x1b[K\n");
        let lines = "  1%  2 B of 200 B, 0 of 2 layers\n100%  200 B of 200 B, 2 of 2 layers\n";
        check(false, 200, &[(0, 2), (0, 9), (2, 200), (2, 200)], lines);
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
        let expect = "NAME                      IMAGE ID       CREATED               SIZE\n\
                      docker.io/library/web:1   0123456789ab   2026-11-25 10:00:00   512 B\n\
                      skiff.local/demo:latest   0123456789ab   2026-11-25 10:00:00   12.3 MB\n";
        assert_eq!(table(&images), expect);
    }
}
