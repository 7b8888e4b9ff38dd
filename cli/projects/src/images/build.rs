//! Builds a project's images with `skiff build`, or explains how to do that without it.

use super::catalog::{cluster_images, full_name, is_selected};
use crate::cluster::objects::Objects;
use crate::project::author;
use crate::project::source::{ProjectSource, Selection};
use crate::project::survey::Survey;
use anyhow::{bail, ensure};
use skiff_client::ConfigSource;
use skiff_client::kinds::{Node, ResourceExt as _};
use skiff_compose::{Build, Conversion, Project, Settings};
use skiff_console::progress::ProgressArgs;
use skiff_operations::deployers;
use skiff_operations::failure::if_permitted;

/// When a deployment builds an image.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum BuildPolicy {
    Always,
    /// If the cluster lacks it, or it has `pull_policy: build`.
    IfNeeded,
    Never,
}

pub struct BuildOptions {
    pub no_cache: bool,
    /// Look for newer base images.
    pub pull: bool,
    /// `NAME=VALUE`.
    pub arguments: Vec<String>,
}

fn selected_builds(file: &Project, settings: &Settings) -> anyhow::Result<Vec<Build>> {
    let images = skiff_compose::convert(file, settings)?.images.into_iter();
    Ok(images.filter(|image| is_selected(&settings.services, image)).filter_map(|image| image.build).collect())
}

pub async fn build_services(
    project: &ProjectSource,
    services: Vec<String>,
    options: &BuildOptions,
    progress: ProgressArgs,
) -> anyhow::Result<()> {
    let file = project.load()?;
    let mut settings = project.settings(&file, &Selection::of(services));
    if selected_builds(&file, &settings)?.is_empty() {
        return Ok(());
    }

    // The images have the project's name. A user who may only push them cannot read the project.
    let objects = &project.connect()?;
    if let Some(survey) = if_permitted(Survey::load(objects).await)? {
        project.ensure_is_deployed_project(objects, &survey).await?;
        settings.restraint = survey.restraint;
        settings.has_project_credential = deployers::is_deployer(&author::user(objects).await);
    }

    let mut builds = selected_builds(&file, &settings)?;
    for build in &mut builds {
        build.flags.extend(options.arguments.iter().map(|pair| format!("--build-arg={pair}")));
        for (is_set, flag) in [(options.no_cache, "--no-cache"), (options.pull, "--pull")] {
            if is_set && !build.flags.iter().any(|other| other == flag) {
                build.flags.push(flag.into());
            }
        }
    }
    run_builds(objects, project, &Vec::from_iter(&builds), progress).await
}

/// Builds the images that a deployment needs.
pub async fn build_for(
    policy: BuildPolicy,
    objects: &Objects,
    project: &ProjectSource,
    conversion: &Conversion,
    progress: ProgressArgs,
) -> anyhow::Result<()> {
    if policy == BuildPolicy::Never || conversion.images.iter().all(|image| image.build.is_none()) {
        return Ok(());
    }

    let stored = cluster_images(objects).await;
    let mut builds = Vec::<&Build>::new();
    for image in &conversion.images {
        let is_missing = stored.get(&image.name).is_none()
            && !builds.iter().any(|build| full_name(&build.image) == full_name(&image.name));
        if policy == BuildPolicy::Always || image.pull_policy == "build" || is_missing {
            builds.extend(&image.build);
        }
    }
    run_builds(objects, project, &builds, progress).await
}

async fn run_builds(
    objects: &Objects,
    project: &ProjectSource,
    builds: &[&Build],
    progress: ProgressArgs,
) -> anyhow::Result<()> {
    if !project.can_build && !builds.is_empty() {
        let nodes = objects.in_cluster::<Node>("").await?;
        let architecture = nodes.iter().find_map(|node| node.label("kubernetes.io/arch"));
        bail!("{}", docker_steps(builds, architecture, &project.cluster));
    }

    for build in builds {
        let mut command = tokio::process::Command::from(skiff_base::process::self_command());
        command.args(["build", "--push", &format!("--tag={}", full_name(&build.image))]);
        command.args(&build.flags).args(connection_flags(&project.cluster));
        command.args(progress.quiet.then_some("--quiet")).arg(&build.context).stdout(std::io::stderr());
        ensure!(command.status().await?.success(), "building {} failed; no service was changed", build.image);
    }
    Ok(())
}

fn connection_flags(cluster: &ConfigSource) -> Vec<String> {
    let file = cluster.file.iter().map(|path| format!("--kubeconfig={}", path.display()));
    file.chain(cluster.context.iter().map(|name| format!("--context={name}"))).collect()
}

/// The error of a client that cannot build. `architecture` is unknown to a user who may not list the nodes.
fn docker_steps(builds: &[&Build], architecture: Option<&str>, cluster: &ConfigSource) -> String {
    let mut lines = vec![
        "building images needs Linux and the full skiff binary; build them with Docker for the nodes' platform:"
            .to_owned(),
    ];

    for build in builds {
        let mut words = vec![format!("--tag={}", build.image)];
        if !build.flags.iter().any(|flag| flag.starts_with("--platform=")) {
            words.push(format!("--platform=linux/{}", architecture.unwrap_or("amd64")));
        }
        // The value of a build argument may be a secret, and this message may end up in a CI log.
        words.extend(build.flags.iter().map(|flag| {
            match flag.strip_prefix("--build-arg=").and_then(|pair| pair.split_once('=')) {
                Some((name, _)) => format!("--build-arg={name}"),
                None => flag.clone(),
            }
        }));
        words.push(build.context.display().to_string());
        lines.push(shell_line("docker build", &words));
    }

    lines
        .push(shell_line("docker save -o images.tar", &Vec::from_iter(builds.iter().map(|build| build.image.clone()))));
    lines.push(shell_line("skiff image import images.tar", &connection_flags(cluster)));
    if builds.iter().flat_map(|build| &build.flags).any(|flag| flag.starts_with("--build-arg=")) {
        lines.push("export the build arguments first; `skiff compose config` shows their values".into());
    }
    lines.push("then run `skiff compose up --no-build`; no service was changed".into());
    lines.join("\n")
}

fn shell_line(command: &str, words: &[String]) -> String {
    let mut line = format!("  {command}");
    for word in words {
        let is_plain =
            word.chars().all(|character| character.is_ascii_alphanumeric() || "-_=/.,:@".contains(character));
        line += &if is_plain { format!(" {word}") } else { format!(" '{}'", word.replace('\'', r"'\''")) };
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_steps_for_docker_have_a_platform_and_no_secret() {
        for (flag, expected) in [
            ("--build-arg=TOKEN=a=b", "--platform=linux/arm64 --build-arg=TOKEN"),
            ("--platform=linux/amd64", "--platform=linux/amd64"),
        ] {
            let build = Build { image: "web:1".into(), context: "/My Shop".into(), flags: vec![flag.into()] };

            let steps = docker_steps(&[&build], Some("arm64"), &ConfigSource::default());

            assert!(steps.contains(&format!("\n  docker build --tag=web:1 {expected} '/My Shop'\n")), "{steps}");
        }
    }
}
