//! Selects the AppArmor profile of a container, and loads Skiff's own profiles on demand with the host's
//! `apparmor_parser`. The kernel is asked each time, because other programs can unload a profile.

use crate::error::{Error, Result};
use crate::spec::{PodSpec, Security};
use parking_lot::Mutex;
use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Once;

/// Kubernetes' `RuntimeDefault`.
pub const DEFAULT: &str = "skiff-default";
/// Allows everything. It only keeps the host's profiles from attaching to a container's programs by their paths.
pub const PERMISSIVE: &str = "skiff-permissive";
/// Requests no profile at all.
pub const UNCONFINED: &str = "unconfined";

const SOURCES: [(&str, &str); 2] = [
    (DEFAULT, include_str!("../../docs/apparmor/skiff-default")),
    (PERMISSIVE, include_str!("../../docs/apparmor/skiff-permissive")),
];
const POLICY_DIR: &str = "/etc/apparmor.d";
/// One `NAME (MODE)` per line.
const LOADED: &str = "/sys/kernel/security/apparmor/profiles";
const REMOVE: &str = "/sys/kernel/security/apparmor/.remove";

/// Whether the kernel enforces AppArmor profiles.
pub fn is_enabled() -> bool {
    Path::new(LOADED).exists()
}

/// Whether the host's administrator has installed and not disabled a copy of one of Skiff's profiles.
pub fn is_installed(name: &str) -> bool {
    let dir = Path::new(POLICY_DIR);
    dir.join(name).exists() && !dir.join("disable").join(name).exists()
}

#[derive(Debug, PartialEq)]
enum Choice<'a> {
    None,
    /// The container also runs without it.
    Permissive,
    Required(&'a str),
}

/// `can_apply` is false without AppArmor, if Skiff has a profile that containers inherit, or if the helper is too old.
fn choose<'a>(security: &'a Security, pod: &PodSpec, can_apply: bool) -> Choice<'a> {
    match security.apparmor_profile.as_deref() {
        Some(UNCONFINED) => Choice::None,
        Some(name) => Choice::Required(name),
        // The host's confined processes accept signals only from unconfined ones.
        None if pod.host_pid || !can_apply => Choice::None,
        None => Choice::Permissive,
    }
}

/// Returns the profile that the helper must apply, once the kernel has it. Blocks.
pub(crate) fn prepare(security: &Security, pod: &PodSpec, has_new_helper: bool) -> Result<Option<String>> {
    static WARNING: Once = Once::new();
    let is_unconfined = || label("self").is_some_and(|label| label == UNCONFINED || label.ends_with(" (unconfined)"));

    match choose(security, pod, has_new_helper && is_enabled() && is_unconfined()) {
        Choice::None => Ok(None),
        Choice::Required(name) => ensure_loaded(name).map(|()| Some(name.into())),
        Choice::Permissive => {
            let Err(error) = ensure_loaded(PERMISSIVE) else { return Ok(Some(PERMISSIVE.into())) };
            if fs::read_to_string(LOADED).is_ok_and(|profiles| !profiles.is_empty()) {
                WARNING.call_once(|| tracing::warn!("the host's AppArmor profiles apply inside containers: {error}"));
            }
            Ok(None)
        }
    }
}

/// Fails unless the kernel has the profile, or it is one of Skiff's and can be loaded. Blocks.
pub fn ensure_loaded(name: &str) -> Result<()> {
    // Containers that start together share one run of the parser.
    static LOADING: Mutex<()> = Mutex::new(());
    let _loading = LOADING.lock();
    let not_found = |cause: String| Error::AppArmor { profile: name.into(), cause };

    if is_loaded(name).map_err(|error| not_found(format!("AppArmor is not enabled on the host ({error})")))? {
        return Ok(());
    }
    let Some((_, source)) = SOURCES.iter().find(|(own, _)| *own == name) else {
        return Err(not_found("load it on the node (apparmor_parser)".into()));
    };

    load(name, source).map_err(|error| not_found(format!("it cannot be loaded: {error}")))?;
    tracing::debug!(profile = name, "loaded an AppArmor profile");
    Ok(())
}

fn is_loaded(name: &str) -> io::Result<bool> {
    Ok(fs::read_to_string(LOADED)?.lines().any(|line| profile_of(line) == name))
}

/// The name in `NAME (MODE)` or in the stacked label `NAME//&unconfined (MODE)`.
fn profile_of(label: &str) -> &str {
    label.rsplit_once(" (").map_or(label, |(name, _)| name).trim_end_matches("//&unconfined")
}

fn load(name: &str, built_in: &str) -> io::Result<()> {
    let dir = Path::new(POLICY_DIR);
    let source = if is_installed(name) { fs::read_to_string(dir.join(name))? } else { built_in.into() };
    // AppArmor 2 has no ABI files.
    let has_abi = dir.join("abi/3.0").exists();
    let lines: Vec<_> = source.lines().filter(|line| has_abi || !line.starts_with("abi ")).collect();

    // A user's PATH may lack the folders for administrators.
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = ["/usr/sbin", "/sbin"].into_iter().map(PathBuf::from).chain(std::env::split_paths(&path));
    let parser = dirs.map(|dir| dir.join("apparmor_parser")).find(|file| file.is_absolute() && file.exists());
    let parser = parser.ok_or_else(|| io::Error::other("apparmor_parser is missing; install the package apparmor"))?;

    let mut child = Command::new(parser)
        .args(["--replace", "--skip-cache", "--quiet"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()?;
    let text = lines.join("\n") + "\n";
    let written = child.stdin.take().map_or(Ok(()), |mut stdin| stdin.write_all(text.as_bytes()));

    let output = child.wait_with_output()?;
    if !output.status.success() {
        return Err(io::Error::other(format!("apparmor_parser: {}", String::from_utf8_lossy(&output.stderr).trim())));
    }
    written
}

/// The label of a process, as `unconfined` or `NAME (MODE)`.
fn label(process: &str) -> Option<String> {
    let label = fs::read_to_string(format!("/proc/{process}/attr/apparmor/current")).ok()?;
    Some(label.trim_end().into())
}

/// The kernel leaves a process in this state when its profile is unloaded.
pub(crate) fn is_unconfined(pid: i32) -> bool {
    label(&pid.to_string()).is_some_and(|label| label == UNCONFINED)
}

/// Unloads those of Skiff's profiles that no process has and the administrator has not installed.
pub fn unload_unused() -> io::Result<()> {
    if !is_enabled() {
        return Ok(());
    }

    let labels: Vec<_> = fs::read_dir("/proc")?.filter_map(|entry| label(entry.ok()?.file_name().to_str()?)).collect();
    for (name, _) in SOURCES {
        if is_loaded(name)? && !is_installed(name) && labels.iter().all(|label| profile_of(label) != name) {
            fs::write(REMOVE, name)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stacked_label_has_its_profile() {
        for label in ["skiff-default", "skiff-default (enforce)", "skiff-default//&unconfined (mixed)"] {
            assert_eq!(profile_of(label), DEFAULT, "{label}");
        }
    }

    #[test]
    fn only_a_container_without_a_request_gets_the_permissive_profile() {
        for (requested, host_pid, can_apply, expected) in [
            (None, false, true, Choice::Permissive),
            (None, true, true, Choice::None),
            (None, false, false, Choice::None),
            (Some(UNCONFINED), false, true, Choice::None),
            (Some(DEFAULT), true, true, Choice::Required(DEFAULT)),
            (Some("own"), false, false, Choice::Required("own")),
        ] {
            let security = Security { apparmor_profile: requested.map(Into::into), ..Security::default() };
            let pod = PodSpec { host_pid, ..PodSpec::default() };

            assert_eq!(choose(&security, &pod, can_apply), expected, "{requested:?} {host_pid} {can_apply}");
        }
    }
}
