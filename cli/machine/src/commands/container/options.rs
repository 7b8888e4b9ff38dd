//! Flags of `skiff container run`, and their conversion to a container spec using the image configuration.

use super::isolation::IsolationArgs;
use super::ports::{self, PublishedPort};
use super::volumes::Volume;
use anyhow::{Context as _, ensure};
use skiff_base::signal::signal_number;
use skiff_client::registries::RegistryArgs;
use skiff_operations::connection::KubeconfigArgs;
use skiff_operations::docker_flags::{DockerFlags, FlagTable, Handling, hosts_line};
use skiff_runtime::spec::merge_env;
use skiff_runtime::{ContainerSpec, ImageConfig};
use std::io::IsTerminal as _;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

/// Start a container from an image
#[derive(clap::Args, Debug, Clone, Default)]
#[command(disable_help_flag = true)]
pub struct RunArgs {
    /// Run in the background and print the container name
    #[arg(short, long, help_heading = "Container")]
    pub detach: bool,
    /// Container name [default: generated]
    #[arg(long, help_heading = "Container")]
    pub name: Option<String>,
    /// Publish a TCP port or range, as [[ADDRESS:]HOST-PORT:]PORT; without HOST-PORT, a free one is selected
    #[arg(short, long, help_heading = "Network")]
    pub publish: Vec<String>,
    /// Publish each exposed TCP port on a free port
    #[arg(short = 'P', long, help_heading = "Network")]
    pub publish_all: bool,
    /// Add a port or range to those that the image exposes
    #[arg(long, value_name = "PORT", help_heading = "Network")]
    pub expose: Vec<String>,
    /// Set an environment variable, as NAME=VALUE; NAME alone copies the current value
    #[arg(short, long, help_heading = "Container")]
    pub env: Vec<String>,
    /// Read environment variables from a file of NAME=VALUE lines
    #[arg(long, help_heading = "Container")]
    pub env_file: Vec<PathBuf>,
    /// Mount a host path or a volume, as [SOURCE:]TARGET[:ro]; named volumes outlive the container
    #[arg(short, long, value_parser = Volume::of_volume_flag, help_heading = "Container")]
    pub volume: Vec<Volume>,
    /// Add a mount, as type=bind|volume|tmpfs,source=SOURCE,target=TARGET[,readonly]
    #[arg(long, value_parser = Volume::of_mount_flag, help_heading = "Container")]
    pub mount: Vec<Volume>,
    /// Mount a tmpfs, as TARGET[:size=SIZE,mode=MODE,exec]
    #[arg(long, value_parser = Volume::of_tmpfs_flag, help_heading = "Container")]
    pub tmpfs: Vec<Volume>,
    /// Set a label, as NAME=VALUE; `skiff ps -o json` shows it
    #[arg(short, long, help_heading = "Container")]
    pub label: Vec<String>,
    /// Read labels from a file of NAME=VALUE lines
    #[arg(long, help_heading = "Container")]
    pub label_file: Vec<PathBuf>,
    /// Run an init as PID 1, so that signals have their default effect and orphans are reaped
    #[arg(long, help_heading = "Container")]
    pub init: bool,
    /// Restart policy until the next reboot: no, always, unless-stopped or on-failure[:COUNT]
    #[arg(long, value_name = "POLICY", default_value = "no", help_heading = "Container")]
    pub restart: String,
    /// Signal that `skiff stop` sends [default: the image's, or SIGTERM]
    #[arg(long, value_name = "SIGNAL", help_heading = "Container")]
    pub stop_signal: Option<String>,
    /// Seconds that `skiff stop` waits by default; -1 for no limit
    #[arg(long, value_name = "SECONDS", allow_negative_numbers = true, help_heading = "Container")]
    pub stop_timeout: Option<i64>,
    /// Write the container's name to a new file
    #[arg(long, value_name = "FILE", help_heading = "Container")]
    pub cidfile: Option<PathBuf>,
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
    /// Override the image's entrypoint; an empty value removes it
    #[arg(long, help_heading = "Container")]
    pub entrypoint: Option<String>,
    /// Network mode: a private address behind NAT (private), the host's network (host), or none
    #[arg(long, alias = "net", default_value = "private", value_parser = network, help_heading = "Network")]
    pub network: String,
    /// Host name [default: the container's name]
    #[arg(short = 'h', long, help_heading = "Network")]
    pub hostname: Option<String>,
    /// Add an entry to /etc/hosts; the address host-gateway is this machine's
    #[arg(long, value_name = "NAME:ADDRESS", value_parser = host_entry, help_heading = "Network")]
    pub add_host: Vec<String>,
    /// DNS server, instead of the host's
    #[arg(long, value_name = "ADDRESS", help_heading = "Network")]
    pub dns: Vec<IpAddr>,
    /// DNS search domain, instead of the host's; . for none
    #[arg(long, value_name = "DOMAIN", help_heading = "Network")]
    pub dns_search: Vec<String>,
    /// Resolver option, instead of the host's
    #[arg(long, alias = "dns-opt", value_name = "OPTION", help_heading = "Network")]
    pub dns_option: Vec<String>,
    /// When to fetch the image from the cluster or its registry
    #[arg(long, default_value = "missing", value_parser = ["always", "missing", "never"], help_heading = "Images")]
    pub pull: String,
    /// Platform of the image, which must be this machine's
    #[arg(long, help_heading = "Images")]
    pub platform: Option<String>,
    /// Print help
    #[arg(long, action = clap::ArgAction::Help)]
    help: Option<bool>,
    #[command(flatten)]
    pub registries: RegistryArgs,
    #[command(flatten)]
    pub progress: skiff_console::progress::ProgressArgs,
    /// The image, and then a command and arguments that override the image's; flags may follow only an image
    /// without an entrypoint
    #[arg(required = true, trailing_var_arg = true, num_args = 1.., value_names = ["IMAGE", "COMMAND"])]
    pub(super) words: Vec<String>,
    #[command(flatten)]
    pub cluster: KubeconfigArgs,
    #[command(flatten)]
    pub isolation: IsolationArgs,
    #[command(flatten)]
    pub docker: DockerFlags<RunFlags>,
}

/// The other flags of `docker run`.
#[derive(Debug, Clone, Default)]
pub struct RunFlags;

fn host_entry(text: &str) -> anyhow::Result<String> {
    hosts_line(text, skiff_daemon::address::default_address)
}

impl FlagTable for RunFlags {
    const FLAGS: &[(&str, Handling)] = &[
        ("no-healthcheck", Handling::Accept),
        (
            "health-cmd= health-interval= health-retries= health-timeout= health-start-period= health-start-interval=",
            Handling::Warn("standalone containers have no health checks"),
        ),
        ("log-driver=json-file|local log-opt=", Handling::Warn("the log is kept in 5 files of 10 MiB")),
        ("attach= detach-keys= sig-proxy=true", Handling::Warn("the terminal stays attached to all streams")),
        (
            "memory-swap= memory-swappiness= memory-reservation= kernel-memory= oom-kill-disable cpuset-cpus= \
             cpuset-mems= cpu-rt-period= cpu-rt-runtime= blkio-weight= blkio-weight-device= device-read-bps= \
             device-read-iops= device-write-bps= device-write-iops= storage-opt= cgroup-parent= cgroupns=private",
            Handling::Warn("Skiff does not have this resource setting"),
        ),
        ("annotation= isolation=default domainname=", Handling::Warn("Skiff's runtime does not have this setting")),
        (
            "link= network-alias= net-alias= ip= ip6= link-local-ip= mac-address=",
            Handling::Reject("use --add-host, or `skiff compose` for containers that find each other by name"),
        ),
        ("volumes-from= volume-driver=local", Handling::Reject("share a named volume or a host path with -v")),
        ("gpus= device-cgroup-rule=", Handling::Reject("pass each device with --device")),
        ("uts=", Handling::Reject("set the host's name with --hostname")),
        ("runtime=runc|crun userns=host use-api-socket", Handling::Reject("Skiff has one runtime, and no daemon")),
    ];
}

fn network(text: &str) -> Result<String, &'static str> {
    match text {
        "private" | "bridge" | "default" => Ok("private".into()),
        "host" | "none" => Ok(text.into()),
        _ => Err("expected private, host or none; for containers that find each other by name, use `skiff compose`"),
    }
}

/// Parses `NAME=VALUE` entries. A bare name takes this process's value, if it is set.
pub fn variables(texts: &[String]) -> anyhow::Result<Vec<(String, String)>> {
    let mut pairs = Vec::new();
    for text in texts {
        ensure!(!text.is_empty() && !text.starts_with('='), "-e {text:?}: write NAME=VALUE");
        match text.split_once('=') {
            Some((name, value)) => pairs.push((name.to_owned(), value.to_owned())),
            None => pairs.extend(std::env::var(text).ok().map(|value| (text.clone(), value))),
        }
    }
    Ok(pairs)
}

/// Reads the `NAME=VALUE` lines of a file. As in Docker, quotes are part of the value.
fn lines_of(file: &Path) -> anyhow::Result<Vec<String>> {
    let text = skiff_base::text::read(file).with_context(|| format!("reading {}", file.display()))?;
    let rows = text.split(if text.contains('\n') { '\n' } else { '\r' });
    // As in Docker, blanks at the end belong to a value.
    let rows =
        rows.map(|row| if row.contains('=') { row.trim_start().trim_end_matches('\r') } else { row.trim() }).zip(1..);

    let check = |(line, number): (&str, usize)| {
        let name = line.split('=').next().unwrap_or_default();
        ensure!(!name.is_empty(), "{}:{number}: write NAME=VALUE", file.display());
        if name.contains(char::is_whitespace) {
            eprintln!(
                "warning: {}:{number}: the variable's name contains a space; write NAME=VALUE, without `export` or spaces before the =",
                file.display()
            );
        }
        if (line.contains("=\"") || line.contains("='") || line.contains(" #")) && std::io::stderr().is_terminal() {
            eprintln!("warning: {}:{number}: as in Docker, quotes and # are part of the value", file.display());
        }
        Ok(line.to_owned())
    };
    rows.filter(|(line, _)| !line.is_empty() && !line.starts_with('#')).map(check).collect()
}

/// The lines of the files, followed by the flags, which therefore win.
fn with_files(files: &[PathBuf], flags: &[String]) -> anyhow::Result<Vec<String>> {
    let lines = files.iter().map(|file| lines_of(file)).chain([Ok(flags.to_vec())]);
    Ok(lines.collect::<anyhow::Result<Vec<_>>>()?.concat())
}

impl RunArgs {
    pub fn image(&self) -> &str {
        self.words.first().map_or("", String::as_str)
    }

    fn command(&self) -> &[String] {
        match &self.words[..] {
            [_, dashes, command @ ..] if dashes == "--" => command,
            words => words.get(1..).unwrap_or_default(),
        }
    }

    /// The entrypoint in effect, which may be empty.
    pub fn program(&self, image: &ImageConfig) -> Vec<String> {
        let program = self.entrypoint.clone().map_or_else(|| image.entrypoint.clone(), |entrypoint| vec![entrypoint]);
        if program == [""] { Vec::new() } else { program }
    }

    /// Builds the container spec, except for its mounts, from the flags and the image configuration.
    pub fn container(&self, image: &ImageConfig) -> anyhow::Result<ContainerSpec> {
        let program = self.program(image);
        let overrides_command = !self.command().is_empty() || self.entrypoint.is_some();
        let args = [program, if overrides_command { self.command().to_vec() } else { image.cmd.clone() }].concat();
        ensure!(!args.is_empty(), "the image {} specifies no command: add one after its name", self.image());

        let cwd = self.workdir.as_ref().filter(|path| !path.is_empty());
        ensure!(cwd.is_none_or(|path| path.starts_with('/')), "--workdir must be an absolute path");

        let signal =
            |name: &String| signal_number(name).with_context(|| format!("--stop-signal {name}: no such signal"));
        let stop_signal = self.stop_signal.as_ref().map(signal).transpose()?.or(signal_number(&image.stop_signal));

        let label = |text: String| {
            let (name, value) = text.split_once('=').unwrap_or((&text, ""));
            (name.to_owned(), value.to_owned())
        };
        let labels = with_files(&self.label_file, &self.label)?.into_iter().map(label);
        let env = variables(&with_files(&self.env_file, &self.env)?)?;

        Ok(ContainerSpec {
            args,
            env: merge_env(image.env_pairs().into_iter().chain(env)),
            cwd: cwd.unwrap_or(&image.working_dir).clone(),
            resources: self.isolation.resources()?,
            security: self
                .isolation
                .security(self.user.as_ref().filter(|user| !user.is_empty()).unwrap_or(&image.user))?,
            devices: self.isolation.device.clone(),
            rlimits: self.isolation.ulimit.clone(),
            oom_score_adj: self.isolation.oom_score_adj.unwrap_or(0),
            tty: self.tty,
            stdin: self.interactive,
            stdin_once: self.interactive && !self.detach,
            stop_signal: stop_signal.unwrap_or(0),
            labels: image.labels.clone().into_iter().chain(labels).collect(),
            ..ContainerSpec::default()
        })
    }

    /// The ports of `-p` and `-P`.
    pub fn ports(&self, image: &ImageConfig) -> anyhow::Result<Vec<PublishedPort>> {
        let mut published =
            self.publish.iter().map(|text| ports::parse(text)).collect::<anyhow::Result<Vec<_>>>()?.concat();
        for text in image.exposed_ports.keys().chain(&self.expose).filter(|_| self.publish_all) {
            match ports::parse(text) {
                Ok(mut exposed) => {
                    exposed.retain(|port| published.iter().all(|other| other.port != port.port));
                    published.extend(exposed);
                }
                Err(_) => eprintln!("warning: -P skips {text}, which is not a TCP port"),
            }
        }
        Ok(published)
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
            stop_signal: "QUIT".into(),
            ..ImageConfig::default()
        };
        TestCli::try_parse_from(args)?.run.container(&image)
    }

    #[test]
    fn resolves_entrypoint_and_command() {
        for (line, expected) in [
            ("web", "/entry serve"),
            ("web -x --rm", "/entry -x --rm"),
            ("web -v --help", "/entry -v --help"),
            ("web -- -e", "/entry -e"),
            ("--entrypoint sh web", "sh"),
            ("--entrypoint= web own", "own"),
            ("--entrypoint sh web -c ls", "sh -c ls"),
        ] {
            assert_eq!(container(line).unwrap().args.join(" "), expected, "{line}");
        }
    }

    #[test]
    fn reads_env_files_as_editors_save_them() {
        let dir = skiff_test_support::temp_dir("env");
        let path = dir.path().join("env");

        let read = |text: &str| {
            std::fs::write(&path, text).unwrap();
            lines_of(&path).map_err(|error| error.to_string())
        };

        assert_eq!(read("\u{feff}A=1 \r\n  # x\r\n\r\nB=\"2\"").unwrap(), ["A=1 ", "B=\"2\""]);
        assert_eq!(read("\tA= x\t\nB= \nC \n").unwrap(), ["A= x\t", "B= ", "C"]);
        assert_eq!(read("my name=1").unwrap(), ["my name=1"]);
        assert!(read("A=1\n=2").unwrap_err().contains(":2: write NAME=VALUE"));
    }

    #[test]
    fn docker_flags_without_an_implementation_are_named() {
        let check = |flag| TestCli::parse_from(["run", flag, "web"]).run.docker.check().map_err(|e| e.to_string());
        assert!(check("--gpus=all").unwrap_err().starts_with("--gpus is not supported: "));
        assert_eq!([check("--runtime=runc"), check("--use-api-socket=false")], [Ok(()), Ok(())]);
    }

    #[test]
    fn applies_run_flags() {
        let spec = container("-e A=1 -e B=a=b -m 1g -m 0.5g --rm=true --cpus 1.5 -u 33 -it web").unwrap();
        let env: Vec<_> = spec.env.iter().map(|(name, value)| format!("{name}={value}")).collect();

        assert_eq!(env, ["PATH=/bin", "A=1", "B=a=b"]);
        assert_eq!((spec.resources.memory_bytes, spec.resources.cpu_quota_us), (512 << 20, 150_000));
        assert_eq!(
            (spec.security.user.as_str(), spec.stop_signal, spec.tty, spec.stdin),
            ("33", libc::SIGQUIT, true, true)
        );
        assert_eq!(container("web").unwrap().security.user, "web");

        for bad in [
            "-w relative web",
            "-v /a:b web",
            "-v a:/b:x web",
            "-m 5x web",
            "-m m web",
            "-e =x web",
            "--cpus=-1 web",
            "--stop-signal x web",
            "--security-opt seccomp=a.json web",
            "--ulimit nofile=2:1 web",
            "--network x web",
        ] {
            assert!(container(bad).is_err(), "{bad}");
        }
    }
}
