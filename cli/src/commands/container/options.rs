//! Flags of `skiff container run`, and their conversion to a container spec using the image configuration.

use super::ports::PublishedPort;
use anyhow::{Context as _, bail, ensure};
use skiff_client::registries::RegistryArgs;
use skiff_runtime::{ContainerSpec, ImageConfig, Mount, Resources, Security};
use std::path::{Path, PathBuf};

/// Start a container from an image
#[derive(clap::Args, Debug, Clone, Default)]
pub struct RunArgs {
    /// Run in the background and print the container name
    #[arg(short, long, help_heading = "Container")]
    pub detach: bool,
    /// Container name [default: generated]
    #[arg(long, help_heading = "Container")]
    pub name: Option<String>,
    /// Publish a container port on the host, as [ADDRESS:]HOST-PORT:PORT
    #[arg(short, long, help_heading = "Network")]
    pub publish: Vec<PublishedPort>,
    /// Set an environment variable, as NAME=VALUE; NAME alone copies the current value
    #[arg(short, long, help_heading = "Container")]
    pub env: Vec<String>,
    /// Read environment variables from a file of NAME=VALUE lines
    #[arg(long, help_heading = "Container")]
    pub env_file: Vec<PathBuf>,
    /// Mount a host path or named volume, as SOURCE:TARGET[:ro]; volumes outlive the container
    #[arg(short, long, help_heading = "Container")]
    pub volume: Vec<String>,
    /// Pass stdin to the container
    #[arg(short, long, help_heading = "Container")]
    pub interactive: bool,
    /// Allocate a TTY
    #[arg(short, long, help_heading = "Container")]
    pub tty: bool,
    /// Remove the container when it exits; with --detach, the next `skiff container` command removes it
    #[arg(long, help_heading = "Container")]
    pub rm: bool,
    /// Working directory in the container
    #[arg(short, long, help_heading = "Container")]
    pub workdir: Option<String>,
    /// User to run as: USER[:GROUP], by name or ID
    #[arg(short, long, help_heading = "Container")]
    pub user: Option<String>,
    /// Override the image's entrypoint
    #[arg(long, help_heading = "Container")]
    pub entrypoint: Option<String>,
    /// Network mode: a private address behind NAT (private), the host's network (host), or none
    #[arg(long, default_value = "private", value_parser = ["private", "host", "none"], help_heading = "Network")]
    pub network: String,
    /// Memory limit in bytes, with an optional k, m or g suffix
    #[arg(short, long, help_heading = "Resources and privileges")]
    pub memory: Option<String>,
    /// CPU limit in cores, such as 1.5
    #[arg(long, help_heading = "Resources and privileges")]
    pub cpus: Option<f64>,
    /// Mount the root filesystem read-only
    #[arg(long, help_heading = "Resources and privileges")]
    pub read_only: bool,
    /// Give the container full root privileges on the host
    #[arg(long, help_heading = "Resources and privileges")]
    pub privileged: bool,
    /// Add a Linux capability (NET_ADMIN, ..., ALL)
    #[arg(long, help_heading = "Resources and privileges")]
    pub cap_add: Vec<String>,
    /// Drop a Linux capability
    #[arg(long, help_heading = "Resources and privileges")]
    pub cap_drop: Vec<String>,
    #[command(flatten)]
    pub registries: RegistryArgs,
    #[command(flatten)]
    pub progress: crate::progress::ProgressArgs,
    pub image: String,
    /// Command and arguments, overriding the image's
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub command: Vec<String>,
}

/// Parses `NAME=VALUE` entries. A bare name takes this process's value, if it is set.
pub fn variables(texts: &[String]) -> anyhow::Result<Vec<(String, String)>> {
    let mut found = Vec::new();
    for text in texts {
        ensure!(!text.is_empty() && !text.starts_with('='), "-e {text:?}: write NAME=VALUE");
        match text.split_once('=') {
            Some((name, value)) => found.push((name.to_owned(), value.to_owned())),
            None => found.extend(std::env::var(text).ok().map(|value| (text.clone(), value))),
        }
    }
    Ok(found)
}

fn lines_of(file: &Path) -> anyhow::Result<Vec<String>> {
    let text = std::fs::read_to_string(file).with_context(|| format!("reading --env-file {}", file.display()))?;
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    Ok(lines.map(str::to_owned).collect())
}

/// Parses a size such as `512m` into bytes.
fn bytes(text: &str) -> anyhow::Result<u64> {
    let lower = text.to_ascii_lowercase();
    let number = lower.trim_end_matches('b');
    let (digits, unit) = number.split_at(number.find(|c: char| !c.is_ascii_digit()).unwrap_or(number.len()));
    let shift = match unit {
        "" => 0,
        "k" => 10,
        "m" => 20,
        "g" => 30,
        _ => bail!("--memory {text}: write a number with a k, m or g suffix"),
    };
    let count: u64 = digits.parse().with_context(|| format!("--memory {text} does not start with a number"))?;
    count.checked_mul(1 << shift).with_context(|| format!("--memory {text} is too large"))
}

/// Parses `SOURCE:TARGET[:ro]`. A source without a slash is a named volume under `volumes`.
fn mount(text: &str, volumes: &Path) -> anyhow::Result<Mount> {
    let mut parts = text.split(':');
    let (source, target, how) = (parts.next().unwrap_or_default(), parts.next(), parts.next().unwrap_or_default());
    let target = target.filter(|target| target.starts_with('/'));
    let target =
        target.with_context(|| format!("-v {text}: expected SOURCE:TARGET, where TARGET is an absolute path"))?;
    ensure!(!source.is_empty() && parts.next().is_none(), "-v {text}: write SOURCE:TARGET or SOURCE:TARGET:ro");
    ensure!(matches!(how, "" | "ro" | "rw" | "z" | "Z"), "-v {text}: only the options ro and rw are supported");
    let is_path = source.contains('/') || source.starts_with('.');
    let source = if is_path { std::path::absolute(source)? } else { volumes.join(source) };
    Ok(Mount { source, target: target.into(), read_only: how == "ro", ..Mount::default() })
}

fn signal(name: &str) -> i32 {
    let number = name.parse().ok();
    let named = || name.parse::<nix::sys::signal::Signal>().ok().map(|signal| signal as i32);
    number.or_else(named).unwrap_or(0)
}

impl RunArgs {
    /// Builds the container spec from the flags and image configuration. `volumes` is the directory of named volumes.
    pub fn container(&self, image: &ImageConfig, volumes: &Path) -> anyhow::Result<ContainerSpec> {
        let program = match &self.entrypoint {
            Some(own) => vec![own.clone()],
            None => image.entrypoint.clone(),
        };
        let is_own = !self.command.is_empty() || self.entrypoint.is_some();
        let args = [program, if is_own { self.command.clone() } else { image.cmd.clone() }].concat();
        ensure!(!args.is_empty(), "the image {} specifies no command: add one after its name", self.image);
        let mut env = image.env_pairs();
        let from_files = self.env_file.iter().map(|file| variables(&lines_of(file)?));
        for (name, value) in
            from_files.collect::<anyhow::Result<Vec<_>>>()?.concat().into_iter().chain(variables(&self.env)?)
        {
            env.retain(|(have, _)| *have != name);
            env.push((name, value));
        }
        let mounts = self.volume.iter().map(|text| mount(text, volumes)).collect::<anyhow::Result<Vec<_>>>()?;
        let period_us = 100_000;
        let resources = Resources {
            memory_bytes: self.memory.as_deref().map(bytes).transpose()?.unwrap_or(0),
            cpu_quota_us: self.cpus.map_or(0, |cpus| (cpus * period_us as f64) as i64),
            cpu_period_us: period_us,
            ..Resources::default()
        };
        let security = Security {
            user: self.user.clone().unwrap_or_else(|| image.user.clone()),
            privileged: self.privileged,
            read_only_root: self.read_only,
            add_capabilities: self.cap_add.clone(),
            drop_capabilities: self.cap_drop.clone(),
            ..Security::default()
        };
        Ok(ContainerSpec {
            args,
            env,
            cwd: self.workdir.clone().unwrap_or_else(|| image.working_dir.clone()),
            mounts,
            resources,
            security,
            tty: self.tty,
            stdin: self.interactive,
            stdin_once: self.interactive && !self.detach,
            stop_signal: signal(&image.stop_signal),
            ..ContainerSpec::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser as _;

    #[derive(clap::Parser)]
    struct TestCli {
        #[command(flatten)]
        run: RunArgs,
    }

    fn container(line: &str) -> anyhow::Result<ContainerSpec> {
        let args = std::iter::once("run").chain(line.split_whitespace());
        let texts = |list: &[&str]| list.iter().map(|text| (*text).to_owned()).collect();
        let image = ImageConfig {
            entrypoint: texts(&["/entry"]),
            cmd: texts(&["serve"]),
            env: texts(&["PATH=/bin", "A=image"]),
            user: "web".into(),
            stop_signal: "SIGQUIT".into(),
            ..ImageConfig::default()
        };
        TestCli::try_parse_from(args)?.run.container(&image, Path::new("/volumes"))
    }

    #[test]
    fn resolves_entrypoint_and_command() {
        let check = |line: &str, expect: &str| assert_eq!(container(line).unwrap().args.join(" "), expect, "{line}");
        check("web", "/entry serve");
        check("web -x --rm", "/entry -x --rm");
        check("--entrypoint sh web", "sh");
        check("--entrypoint sh web -c ls", "sh -c ls");
    }

    #[test]
    fn applies_run_flags() {
        let spec = container("-e A=1 -e B=a=b -v /data:/d:ro -v kept:/k -m 512m --cpus 1.5 -u 33 -it web").unwrap();
        let env: Vec<_> = spec.env.iter().map(|(name, value)| format!("{name}={value}")).collect();
        assert_eq!(env, ["PATH=/bin", "A=1", "B=a=b"]);
        let mounts: Vec<_> =
            spec.mounts.iter().map(|m| (m.source.to_str().unwrap(), m.target.as_str(), m.read_only)).collect();
        assert_eq!(mounts, [("/data", "/d", true), ("/volumes/kept", "/k", false)]);
        assert_eq!((spec.resources.memory_bytes, spec.resources.cpu_quota_us), (512 << 20, 150_000));
        assert_eq!(
            (spec.security.user.as_str(), spec.stop_signal, spec.tty, spec.stdin),
            ("33", libc::SIGQUIT, true, true)
        );
        assert_eq!(container("web").unwrap().security.user, "web");
        for bad in [
            "-v /data web",
            "-v /a:b web",
            "-v a:/b:x web",
            "-m 5x web",
            "-m m web",
            "-e =x web",
            "-p 80 web",
            "--network x web",
        ] {
            assert!(container(bad).is_err(), "{bad}");
        }
    }
}
