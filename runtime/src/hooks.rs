//! Runs a container's hooks (OCI runtime specification 1.3, "POSIX-platform Hooks" and "Lifecycle").
//!
//! A hook reads the container's state from stdin. The state names a bundle directory, whose `config.json` gives the
//! path of the root file system. The runtime's owner runs the hooks of the host's namespaces, and the container's first
//! process runs the others, so the helper never waits for one.

use crate::profile::SeccompProfile;
use crate::spec::{ContainerSpec, DEFAULT_PATH, Hook, HookStage, Mount};
use crate::wire::ROOT_DIR;
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::signal::{SigSet, Signal, killpg};
use nix::unistd::Pid;
use serde_json::{Value, json};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::time::{Duration, Instant};

/// In the directory of a container with hooks, until its last hook has run.
pub const BUNDLE_FILE: &str = "config.json";

const OCI_VERSION: &str = "1.3.0";
/// The specification has no default. This is the kubelet's timeout for a call to its runtime.
const DEFAULT_TIMEOUT_SECONDS: u32 = 120;
const POLL_EVERY: Duration = Duration::from_millis(5);
/// An error quotes this much of the end of a hook's output.
const QUOTED_BYTES_MAX: u64 = 1000;

/// The hooks of one container.
pub struct Hooks {
    hooks: Vec<Hook>,
    /// Unique on the host.
    id: String,
    bundle: PathBuf,
    /// For a hook without variables of its own.
    default_env: Vec<(String, String)>,
    profile: Option<SeccompProfile>,
}

impl Hooks {
    pub fn new(pod_id: &str, spec: &ContainerSpec, bundle: &Path) -> Hooks {
        Hooks {
            hooks: spec.hooks.clone(),
            id: format!("{pod_id}-{}", spec.id),
            bundle: bundle.to_owned(),
            default_env: vec![("PATH".into(), DEFAULT_PATH.into())],
            profile: None,
        }
    }

    /// Gives hooks the container's environment and custom seccomp profile. Only for programs of the container.
    pub fn confined(self, env: &[(String, String)], profile: Option<&SeccompProfile>) -> Hooks {
        Hooks { default_env: env.to_vec(), profile: profile.cloned(), ..self }
    }

    /// Runs a stage's hooks in order, and stops at a failure unless the stage is `Poststop`. It blocks. `pid` is the
    /// container's first process as the caller sees it.
    pub fn run(&self, stage: HookStage, pid: Option<i32>) -> Result<(), String> {
        let mut result = Ok(());
        for hook in self.hooks.iter().filter(|hook| hook.stage == stage) {
            let describe = |error| format!("the {} hook {} failed: {error}", json!(stage), hook.path.display());
            result = result.and(self.run_one(hook, pid).map_err(describe));
            if result.is_err() && stage != HookStage::Poststop {
                break;
            }
        }
        result
    }

    fn run_one(&self, hook: &Hook, pid: Option<i32>) -> io::Result<()> {
        // Unlike pipes, files block neither on a hook that does not read nor on a daemon that it leaves behind.
        let input = File::from(memfd_create(c"state", MFdFlags::MFD_CLOEXEC)?);
        let mut output = File::from(memfd_create(c"output", MFdFlags::MFD_CLOEXEC)?);
        input.write_all_at(self.state(hook.stage, pid).to_string().as_bytes(), 0)?;

        let child = self.command(hook).stdin(input).stdout(output.try_clone()?).stderr(output.try_clone()?).spawn()?;
        let seconds = hook.timeout_seconds.unwrap_or(DEFAULT_TIMEOUT_SECONDS);
        let cause = match wait_or_kill(child, Duration::from_secs(seconds.into()))? {
            Some(status) if status.success() => return Ok(()),
            Some(status) => status.to_string(),
            None => format!("timed out after {seconds} s"),
        };

        let mut quoted = Vec::new();
        output.seek(SeekFrom::Start(output.metadata()?.len().saturating_sub(QUOTED_BYTES_MAX)))?;
        output.take(QUOTED_BYTES_MAX).read_to_end(&mut quoted)?;
        Err(io::Error::other(format!("{cause}; output: {:?}", String::from_utf8_lossy(&quoted).trim())))
    }

    fn command(&self, hook: &Hook) -> Command {
        let mut command = Command::new(&hook.path);
        command.process_group(0).env_clear().envs(hook.env.iter().filter_map(|entry| entry.split_once('=')));
        if hook.env.is_empty() {
            command.envs(self.default_env.iter().cloned());
        }
        if let Some((name, args)) = hook.args.split_first() {
            command.arg0(name).args(args);
        }
        // Not the root file system, where a program of the host could load the image's files by a relative path.
        if hook.stage != HookStage::StartContainer {
            command.current_dir(&self.bundle);
        }

        let profile = self.profile.clone();
        let prepare = move || {
            SigSet::empty().thread_set_mask()?;
            profile.as_ref().map_or(Ok(()), SeccompProfile::install)
        };
        // SAFETY: the closure only makes system calls, and takes no lock.
        unsafe { command.pre_exec(prepare) };
        command
    }

    fn state(&self, stage: HookStage, pid: Option<i32>) -> Value {
        let status = match stage {
            HookStage::Prestart | HookStage::CreateRuntime | HookStage::CreateContainer => "creating",
            HookStage::StartContainer => "created",
            HookStage::Poststart => "running",
            HookStage::Poststop => "stopped",
        };

        let bundle = self.bundle.to_string_lossy();
        let mut state = json!({"ociVersion": OCI_VERSION, "id": self.id, "status": status, "bundle": bundle});
        if let Some(pid) = pid {
            state["pid"] = pid.into();
        }
        state
    }
}

/// Returns `None` after a timeout, which kills the child's process group.
fn wait_or_kill(mut child: Child, timeout: Duration) -> io::Result<Option<ExitStatus>> {
    let started = Instant::now();
    while started.elapsed() < timeout {
        if let Some(status) = child.try_wait()? {
            return Ok(Some(status));
        }
        std::thread::sleep(POLL_EVERY);
    }

    // The child may have left its group.
    child.kill()?;
    let killed = killpg(Pid::from_raw(child.id() as i32), Signal::SIGKILL);
    child.wait()?;
    match killed {
        Ok(()) | Err(nix::Error::ESRCH) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// The content of [`BUNDLE_FILE`]: the parts of an OCI configuration that device hooks read.
pub fn bundle_config(spec: &ContainerSpec, hostname: &str, bundle: &Path) -> Value {
    let mount = |mount: &Mount| {
        let options = ["rbind", if mount.read_only { "ro" } else { "rw" }];
        let source = mount.source.to_string_lossy();
        json!({"destination": mount.target, "type": "bind", "source": source, "options": options})
    };
    let env: Vec<_> = spec.env.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let cwd = if spec.cwd.is_empty() { "/" } else { &spec.cwd };

    json!({
        "ociVersion": OCI_VERSION,
        "root": {"path": bundle.join(ROOT_DIR).to_string_lossy(), "readonly": spec.security.read_only_root},
        "hostname": hostname,
        "process": {"terminal": spec.tty, "args": spec.args, "env": env, "cwd": cwd},
        "mounts": spec.mounts.iter().map(mount).collect::<Vec<_>>(),
    })
}
