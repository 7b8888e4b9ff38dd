//! What `skiff container run` is told, and the container that it means: a function of the options and of what the image says.

use super::ports::Published;
use anyhow::{Context as _, bail, ensure};
use skiff_client::registries::RegistryArgs;
use skiff_runtime::{ContainerSpec, ImageConfig, Mount, Resources, Security};
use std::path::{Path, PathBuf};

/// Start a container from an image
#[derive(clap::Args, Debug, Clone, Default)]
pub struct RunArgs {
    /// Return when it runs, and say its name
    #[arg(short, long, help_heading = "Container")]
    pub detach: bool,
    /// Its name [default: one that is free]
    #[arg(long, help_heading = "Container")]
    pub name: Option<String>,
    /// Lead a port of this machine to it, [ADDRESS:]HOST-PORT:PORT
    #[arg(short, long, help_heading = "Network")]
    pub publish: Vec<Published>,
    /// NAME=VALUE; NAME alone takes it from the environment
    #[arg(short, long, help_heading = "Container")]
    pub env: Vec<String>,
    /// A file with a NAME=VALUE in each line
    #[arg(long, help_heading = "Container")]
    pub env_file: Vec<PathBuf>,
    /// A directory or file of this machine, or the name of a volume: SOURCE:TARGET[:ro]. Volumes stay when the container goes
    #[arg(short, long, help_heading = "Container")]
    pub volume: Vec<String>,
    /// Pass stdin on
    #[arg(short, long, help_heading = "Container")]
    pub interactive: bool,
    /// With a terminal
    #[arg(short, long, help_heading = "Container")]
    pub tty: bool,
    /// Remove it when it has ended; with --detach, the next command of `skiff container` does
    #[arg(long, help_heading = "Container")]
    pub rm: bool,
    /// Where the program starts
    #[arg(short, long, help_heading = "Container")]
    pub workdir: Option<String>,
    /// USER[:GROUP], by name or number
    #[arg(short, long, help_heading = "Container")]
    pub user: Option<String>,
    /// In place of the image's own
    #[arg(long, help_heading = "Container")]
    pub entrypoint: Option<String>,
    /// An address of its own behind this machine's (private), this machine's network (host), or none
    #[arg(long, default_value = "private", value_parser = ["private", "host", "none"], help_heading = "Network")]
    pub network: String,
    /// Most memory: bytes, or with k, m or g behind the number
    #[arg(short, long, help_heading = "Resources and privileges")]
    pub memory: Option<String>,
    /// Most processors, such as 1.5
    #[arg(long, help_heading = "Resources and privileges")]
    pub cpus: Option<f64>,
    /// The root file system refuses writes
    #[arg(long, help_heading = "Resources and privileges")]
    pub read_only: bool,
    /// Everything is allowed that root may do here
    #[arg(long, help_heading = "Resources and privileges")]
    pub privileged: bool,
    /// A right to add (NET_ADMIN, ..., ALL)
    #[arg(long, help_heading = "Resources and privileges")]
    pub cap_add: Vec<String>,
    /// A right to take away
    #[arg(long, help_heading = "Resources and privileges")]
    pub cap_drop: Vec<String>,
    #[command(flatten)]
    pub registries: RegistryArgs,
    pub image: String,
    /// The program and its arguments, in place of the image's own
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub command: Vec<String>,
}

/// Reads `NAME=VALUE` each; a name alone has this process's value, if there is one.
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

/// `512m` in bytes.
fn bytes(text: &str) -> anyhow::Result<u64> {
    let lower = text.to_ascii_lowercase();
    let number = lower.trim_end_matches('b');
    let (digits, unit) = number.split_at(number.find(|c: char| !c.is_ascii_digit()).unwrap_or(number.len()));
    let shift = match unit {
        "" => 0,
        "k" => 10,
        "m" => 20,
        "g" => 30,
        _ => bail!("--memory {text}: write a number with k, m or g behind it"),
    };
    let count: u64 = digits.parse().with_context(|| format!("--memory {text} begins with no number"))?;
    count.checked_mul(1 << shift).with_context(|| format!("--memory {text} is too much"))
}

/// `SOURCE:TARGET[:ro]`. What has no slash is a volume below `volumes`.
fn mount(text: &str, volumes: &Path) -> anyhow::Result<Mount> {
    let mut parts = text.split(':');
    let (source, target, how) = (parts.next().unwrap_or_default(), parts.next(), parts.next().unwrap_or_default());
    let target = target.filter(|target| target.starts_with('/'));
    let target = target.with_context(|| format!("-v {text}: write SOURCE:TARGET, where TARGET begins with /"))?;
    ensure!(!source.is_empty() && parts.next().is_none(), "-v {text}: write SOURCE:TARGET or SOURCE:TARGET:ro");
    ensure!(matches!(how, "" | "ro" | "rw" | "z" | "Z"), "-v {text}: ro and rw are all that can be said of a volume");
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
    /// The container that is meant, of an image that says this of itself. `volumes`: where those with a name are.
    pub fn container(&self, image: &ImageConfig, volumes: &Path) -> anyhow::Result<ContainerSpec> {
        let program = match &self.entrypoint {
            Some(own) => vec![own.clone()],
            None => image.entrypoint.clone(),
        };
        let is_own = !self.command.is_empty() || self.entrypoint.is_some();
        let args = [program, if is_own { self.command.clone() } else { image.cmd.clone() }].concat();
        ensure!(!args.is_empty(), "the image {} says no program to run: add one behind its name", self.image);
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
    struct Line {
        #[command(flatten)]
        run: RunArgs,
    }

    fn container(line: &str) -> anyhow::Result<ContainerSpec> {
        let words = std::iter::once("run").chain(line.split_whitespace());
        let texts = |list: &[&str]| list.iter().map(|text| (*text).to_owned()).collect();
        let image = ImageConfig {
            entrypoint: texts(&["/entry"]),
            cmd: texts(&["serve"]),
            env: texts(&["PATH=/bin", "A=image"]),
            user: "web".into(),
            stop_signal: "SIGQUIT".into(),
            ..ImageConfig::default()
        };
        Line::try_parse_from(words)?.run.container(&image, Path::new("/volumes"))
    }

    #[test]
    fn what_runs() {
        let check = |line: &str, expect: &str| assert_eq!(container(line).unwrap().args.join(" "), expect, "{line}");
        check("web", "/entry serve");
        check("web -x --rm", "/entry -x --rm");
        check("--entrypoint sh web", "sh");
        check("--entrypoint sh web -c ls", "sh -c ls");
    }

    #[test]
    fn how_it_runs() {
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
