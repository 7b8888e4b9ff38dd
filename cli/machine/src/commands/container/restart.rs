//! `--restart`: a supervisor process for each container with a restart policy, since there is no daemon.

use super::ports;
use crate::containers::host::{ADDRESS_FILE, CONTAINER, ContainerHost, LocalContainer, PORTS};
use anyhow::{Context as _, bail};
use skiff_runtime::{ContainerSpec, Pod};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};
use std::time::Duration;

/// Exists once the user has stopped the container.
const STOPPED_FILE: &str = "own-stopped";
/// Docker's backoff: it doubles up to the maximum, and a run of `STABLE_MS` resets it.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(60);
const STABLE_MS: u64 = 10_000;

/// A restart policy. `unless-stopped` differs from `always` only after a reboot, which no container survives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    No,
    Always,
    /// With the maximum number of restarts; 0 for no limit.
    OnFailure(u32),
}

impl std::str::FromStr for Policy {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Policy> {
        Ok(match (text, text.strip_prefix("on-failure:").map(str::parse)) {
            ("no" | "", _) => Policy::No,
            ("always" | "unless-stopped", _) => Policy::Always,
            ("on-failure", _) => Policy::OnFailure(0),
            (_, Some(Ok(limit))) => Policy::OnFailure(limit),
            _ => bail!("--restart {text}: expected no, always, unless-stopped or on-failure[:COUNT]"),
        })
    }
}

impl Policy {
    fn applies(self, exit_code: i32, restarts: u32) -> bool {
        match self {
            Policy::No => false,
            Policy::Always => true,
            Policy::OnFailure(limit) => exit_code != 0 && (limit == 0 || restarts < limit),
        }
    }
}

/// Starts the supervisor of a container that has started.
#[allow(clippy::zombie_processes, reason = "the supervisor outlives this process")]
pub fn watch(host: &ContainerHost, pod: &Pod, policy: &str) -> anyhow::Result<()> {
    if policy.parse::<Policy>()? == Policy::No {
        return Ok(());
    }
    let mut command = Command::new(std::env::current_exe().context("finding this binary")?);
    command.args(["container", "--data-dir"]).arg(&host.dir).args(["supervise", "--", &pod.spec().id, policy]);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).current_dir("/").process_group(0);
    command.spawn().context("starting the supervisor for --restart")?;
    eprintln!("note: the restart policy ends at a reboot; to start at boot, run this command from a systemd unit");
    Ok(())
}

/// Prevents further restarts. It waits for one that is in progress.
pub fn cancel(host: &ContainerHost, pod: &Pod) -> anyhow::Result<()> {
    let _lock = host.lock()?;
    // On a full disk, this must not prevent the removal that frees space.
    let _ = std::fs::write(pod.dir().join(STOPPED_FILE), "");
    Ok(())
}

/// Restarts a container until its policy ends, or it is stopped or removed.
pub async fn supervise(host: &ContainerHost, container: LocalContainer, policy: Policy) -> anyhow::Result<()> {
    let pod = &container.pod;
    let spec = container.spec.as_ref().context("the container never started")?;
    let published = container.label(PORTS).split_terminator(", ").map(str::parse).collect::<Result<Vec<_>, _>>()?;
    let address = std::fs::read_to_string(pod.dir().join(ADDRESS_FILE)).ok().and_then(|text| text.parse().ok());

    let mut backoff = BACKOFF_MIN;
    let mut restarts = 0;
    while let Ok(exit) = pod.wait_exit(CONTAINER).await
        && policy.applies(exit.exit_code, restarts)
    {
        if exit.finished_ms.saturating_sub(exit.started_ms) >= STABLE_MS {
            backoff = BACKOFF_MIN;
        }

        let mut states = pod.watch();
        let is_removed = tokio::time::timeout(backoff, states.wait_for(|state| state.gone)).await.is_ok();
        let _lock = host.lock()?;
        if is_removed || pod.state().gone || pod.dir().join(STOPPED_FILE).exists() {
            break;
        }

        backoff = BACKOFF_MAX.min(backoff * 2);
        restarts += 1;
        reset(pod).await?;
        // A failed start leaves an exited container, which the next round handles.
        if let Ok(pid) = pod.start_container(ContainerSpec::clone(spec)).await
            && ports::open(&published, address, pid).is_err()
        {
            pod.signal(CONTAINER, libc::SIGKILL, true).await?;
        }
    }
    Ok(())
}

/// Removes the exited container, but keeps the files that it wrote for its successor.
async fn reset(pod: &Pod) -> anyhow::Result<()> {
    let dirs = [(pod.upper_dir(CONTAINER), "own-upper"), (pod.image_volumes_dir(CONTAINER), "own-image-volumes")];
    let dirs: Vec<_> = dirs.into_iter().filter(|(dir, _)| dir.exists()).collect();
    for (dir, saved_name) in &dirs {
        std::fs::rename(dir, pod.dir().join(saved_name))?;
    }

    pod.remove_container(CONTAINER).await?;
    pod.watch().wait_for(|state| state.gone || state.containers.is_empty()).await?;

    for (dir, saved_name) in &dirs {
        dir.parent().map(std::fs::create_dir_all).transpose()?;
        std::fs::rename(pod.dir().join(saved_name), dir)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restart_policy_depends_on_exit_code_and_count() {
        let applies = |text: &str, code, restarts| text.parse::<Policy>().unwrap().applies(code, restarts);
        assert!(applies("unless-stopped", 0, 9) && applies("on-failure", 1, 9) && applies("on-failure:2", 1, 1));
        assert!(!applies("no", 1, 0) && !applies("on-failure", 0, 0) && !applies("on-failure:2", 1, 2));
        assert!(["yes", "always:2", "on-failure:x"].iter().all(|text| text.parse::<Policy>().is_err()));
    }
}
