//! `skiff image`: images that the cluster keeps, so that every node can run them without a registry.

use super::output::say;
use super::push::{self, read_docker_config};
use super::target::Cluster;
use skiff_proto::fleet as pb;
use std::io::{IsTerminal as _, Write as _};
use std::path::PathBuf;
use std::process::ExitCode;

/// Images that the cluster keeps for its nodes
#[derive(clap::Args, Debug)]
pub struct Options {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand, Debug)]
enum Verb {
    /// Hand in an archive of images (docker save, or an OCI layout); every node can run them then
    Import {
        /// The archive
        file: PathBuf,
        #[command(flatten)]
        cluster: Cluster,
    },
    /// Let a server fetch an image from its registry and keep it
    Pull {
        /// The image, as a pod would name it
        name: String,
        /// A Docker configuration with the registry's password [default: $DOCKER_CONFIG/config.json or ~/.docker/config.json, where there is one]
        #[arg(long)]
        docker_config: Option<PathBuf>,
        #[command(flatten)]
        cluster: Cluster,
    },
    /// Send an image to any registry: one that `skiff build` made on this machine, or else one that the cluster keeps
    Push(push::PushArgs),
    /// List what the cluster keeps
    #[command(visible_alias = "list")]
    Ls {
        #[command(flatten)]
        cluster: Cluster,
    },
    /// Take names out; nodes keep what they run
    #[command(visible_alias = "remove")]
    Rm {
        #[arg(required = true)]
        names: Vec<String>,
        #[command(flatten)]
        cluster: Cluster,
    },
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    match options.verb {
        Verb::Import { file, cluster } => {
            for record in cluster.api()?.put_image(&file).await? {
                say(&format!("imported {}\n", describe(&record)))?;
            }
        }
        Verb::Pull { name, docker_config, cluster } => {
            // Credential helpers run here, and the server gets only the one registry's credentials.
            let image = skiff_runtime::image::ImageName::parse(&name)?;
            let credentials =
                skiff_runtime::image::Credentials::from_user_config(&read_docker_config(docker_config)?, &image);
            let docker_config = credentials.map(|found| found.to_docker_config(&image)).unwrap_or_default();
            let mut meter = Meter { terminal: std::io::stderr().is_terminal(), shown: None };
            let show = |text: &str| drop(std::io::stderr().write_all(text.as_bytes()));
            let record = cluster.api()?.pull_image(&name, docker_config, |progress| show(&meter.step(progress))).await;
            show(meter.end());
            let record = record?;
            say(&format!("pulled {}\n", describe(&record)))?;
        }
        Verb::Push(args) => say(&push::run(args).await?)?,
        Verb::Ls { cluster } => say(&table(&cluster.api()?.images().await?))?,
        Verb::Rm { names, cluster } => {
            let api = cluster.api()?;
            for name in &names {
                let record = api.remove_image(name).await?;
                say(&format!("removed {}\n", record.reference))?;
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// How far a pull has come: on a terminal one line that changes, elsewhere a line for each layer and each tenth.
struct Meter {
    terminal: bool,
    /// Layers and tenths.
    shown: Option<(u64, u64)>,
}

impl Meter {
    /// What to write.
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

/// An image that the cluster has taken in, in a line.
pub fn describe(record: &pb::ImageRecord) -> String {
    format!("{} ({}, {} bytes)", record.reference, record.digest, record.size)
}

/// The columns of `docker image ls`, for what a name stands for here.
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

/// Bytes for people: decimal units, as image sizes usually are.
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
    fn what_a_pull_looks_like() {
        let check = |terminal: bool, bytes_total: u64, steps: &[(u64, u64)], expect: &str| {
            let mut meter = Meter { terminal, shown: None };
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
    fn what_a_list_looks_like() {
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
