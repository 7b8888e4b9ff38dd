//! Ties the installed service to its data directory: which directory that is, and the unit's dependency on its mount.

use super::settings::Settings;
use crate::missing_data::{ExpectedData, Service};
use skiff_operations::service::config_file::DEFAULT_PATH;
use skiff_operations::service::layout::{DEFAULT_DATA_DIR, Role, UNIT_DIR};
use std::path::{Path, PathBuf};

/// Whether the machine's service uses this directory. Local clusters and experiments use others.
pub fn is_installed(data_dir: &Path) -> bool {
    let resolve = |dir: &Path| dir.canonicalize().or_else(|_| std::path::absolute(dir)).ok();
    installed_dirs().any(|dir| resolve(&dir) == resolve(data_dir))
}

/// Returns `--data-dir` if it was given, and otherwise the directory of the machine's service.
pub fn or_installed(explicit: Option<&Path>) -> PathBuf {
    let custom = || installed_dirs().find(|dir| dir != Path::new(DEFAULT_DATA_DIR));
    explicit.map(Path::to_owned).or_else(custom).unwrap_or(DEFAULT_DATA_DIR.into())
}

fn installed_dirs() -> impl Iterator<Item = PathBuf> {
    let is_configured = |role: &Role| {
        let enabled = Path::new(UNIT_DIR).join("multi-user.target.wants").join(role.unit());
        [DEFAULT_PATH.into(), role.env_file(), enabled].iter().any(|file| file.exists())
    };
    // No service runs with settings that cannot be read.
    Role::ALL.into_iter().filter(is_configured).flat_map(Settings::load).map(|settings| settings.data_dir())
}

/// Describes the data for which a service with these settings waits.
pub fn problem(settings: &Settings, is_installed: bool) -> anyhow::Result<Option<String>> {
    let check = |service| ExpectedData { service, data_dir: settings.data_dir(), is_installed }.problem();
    let runs_pods = settings.runs_pods();

    if settings.role == Role::Server
        && let Some(problem) = check(Service::Server { joins: settings.keys.contains_key("join"), runs_pods })?
    {
        return Ok(Some(problem));
    }
    if runs_pods { check(Service::Agent) } else { Ok(None) }
}

pub fn drop_in_path(role: Role) -> PathBuf {
    Path::new(UNIT_DIR).join(format!("{}.d/data-dir.conf", role.unit()))
}

/// The drop-in for a custom data directory. systemd.unit(5) adds a dependency on every mount along the path.
pub fn drop_in(role: Role, data_dir: &Path) -> Option<String> {
    let path = data_dir.join(role.name()).display().to_string();
    let quoted = path.replace('\\', r"\\").replace('"', "\\\"").replace('%', "%%");
    (data_dir != Path::new(DEFAULT_DATA_DIR)).then(|| format!("[Unit]\nRequiresMountsFor=\"{quoted}\"\n"))
}
