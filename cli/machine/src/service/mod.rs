//! The server or agent that is installed on this machine: its settings, systemd unit, data directory and health.

pub mod bundle;
pub mod data_location;
pub mod health;
pub mod settings;
pub mod startup;
pub mod systemd;

use anyhow::ensure;
use settings::Settings;
use skiff_operations::service::layout::Role;
use std::path::Path;
use systemd::Unit;

/// Finds this machine's service. Prefers the role whose unit is in use, and then the one whose data exists.
pub fn find(data_dir: Option<&Path>) -> anyhow::Result<Option<(Settings, Unit)>> {
    let mut found = Vec::new();
    for role in Role::ALL {
        let mut unit = Unit::read(role.unit())?;
        if !nix::unistd::geteuid().is_root() {
            ensure!(!unit.is_in_use() && data_dir.is_none(), "reading the status needs root: run it with sudo");
            continue;
        }

        let mut settings = Settings::load(role)?;
        let installed = settings.data_dir();
        data_dir.into_iter().try_for_each(|dir| settings.set_data_dir(dir))?;
        if settings.data_dir() != installed {
            unit = Unit::default();
        }

        if unit.is_in_use() || Role::of_data(&settings.data_dir()) == Some(role) {
            found.push((settings, unit));
        }
    }
    Ok(found.into_iter().min_by_key(|(_, unit)| !unit.is_in_use()))
}
