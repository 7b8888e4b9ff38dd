//! Decides what `skiff install` changes on this machine. Nothing here changes anything.

use super::sudo_link;
use crate::service::data_location;
use crate::service::settings::{FLAGS, Settings, env_keys, read, validate};
use crate::service::systemd::{self, SHUTDOWN_UNIT, UNITS, Unit};
use anyhow::{Context as _, bail, ensure};
use skiff_identity::Token;
use skiff_operations::service::config_edit;
use skiff_operations::service::config_file::{DEFAULT_PATH, Keys};
use skiff_operations::service::layout::{BINARY, PACKAGE_BINARY, Role, UNIT_DIR};
use std::io::BufRead as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

pub const RUNNING_BINARY: &str = "/proc/self/exe";

/// A change to a text file. `None` stands for a file that does not exist.
pub struct FileChange {
    pub path: PathBuf,
    pub before: Option<Vec<u8>>,
    pub after: Option<Vec<u8>>,
    pub mode: u32,
}

pub struct Plan {
    pub settings: Settings,
    /// The configuration file after the installation.
    pub config: Vec<u8>,
    /// The service before the installation.
    pub unit: Unit,
    pub copies_binary: bool,
    pub links_binary: bool,
    pub files: Vec<FileChange>,
    pub enable: Vec<&'static str>,
    /// The units to start or restart.
    pub start: Vec<&'static str>,
}

impl Plan {
    /// `new_keys` has the values of the command line.
    pub fn new(role: Role, new_keys: Keys) -> anyhow::Result<Plan> {
        check_other_role(role)?;
        check_env_file(role, &new_keys)?;

        let before = read(DEFAULT_PATH.as_ref())?;
        let file = before.as_deref().unwrap_or_default();
        let installed = Settings::with_file(role, file).context(DEFAULT_PATH)?;
        let config = config_edit::merge(file, &with_installed_aliases(&installed, new_keys))?.into_bytes();
        let settings = Settings::with_file(role, &config)?;

        let unit = Unit::read(role.unit())?;
        let was_installed = before.is_some() || unit.is_in_use();
        check_data(&installed, &settings, was_installed)?;
        if let Some(problem) = data_location::problem(&settings, was_installed)? {
            bail!("nothing was installed: {problem}");
        }
        validate(role, &config)?;
        check_token(&settings)?;

        let is_package = systemd::has_package() && is_same_file(RUNNING_BINARY.as_ref(), PACKAGE_BINARY.as_ref());
        let mut files = unit_changes(is_package)?;
        files.extend(data_changes(&settings, was_installed)?);
        let needs_reload = unit.needs_reload || !files.is_empty();

        let is_changed = before.as_ref() != Some(&config);
        if is_changed || std::fs::metadata(DEFAULT_PATH).is_ok_and(|file| file.mode() & 0o777 != 0o600) {
            files.push(FileChange { path: DEFAULT_PATH.into(), before, after: Some(config.clone()), mode: 0o600 });
        }

        let has_new_unit = unit.needs_reload || files.iter().any(|file| file.path.ends_with(role.unit()));
        let needs_restart = is_changed || has_new_unit || is_outdated(&unit, role);
        let mut enable = Vec::new();
        let mut start = Vec::new();
        enable.extend((needs_reload || !unit.is_enabled).then_some(role.unit()));
        start.extend(needs_restart.then_some(role.unit()));
        if settings.runs_pods() {
            let shutdown = Unit::read(SHUTDOWN_UNIT)?;
            enable.extend((needs_reload || !shutdown.is_enabled).then_some(SHUTDOWN_UNIT));
            start.extend((!shutdown.is_active).then_some(SHUTDOWN_UNIT));
        }

        let copies_binary = !is_package && !is_same_file(RUNNING_BINARY.as_ref(), BINARY.as_ref());
        let links_binary = !is_package && sudo_link::is_missing();
        Ok(Plan { settings, config, unit, copies_binary, links_binary, files, enable, start })
    }

    /// One line for each change.
    pub fn describe(&self) -> Vec<String> {
        let mut lines = Vec::from_iter(self.copies_binary.then(|| format!("install {BINARY}")));
        lines.extend(self.links_binary.then(|| format!("link {} to {BINARY}", sudo_link::LINK)));
        for file in &self.files {
            lines.push(format!("{} {}", if file.after.is_some() { "write" } else { "remove" }, file.path.display()));
        }
        lines.extend(self.enable.iter().map(|unit| format!("enable {unit}")));
        let verb = |unit: &str| if unit != SHUTDOWN_UNIT && self.unit.is_active { "restart" } else { "start" };
        lines.extend(self.start.iter().map(|unit| format!("{} {unit}", verb(unit))));
        lines
    }
}

fn check_other_role(role: Role) -> anyhow::Result<()> {
    for other in Role::ALL.into_iter().filter(|other| *other != role) {
        let is_installed = Unit::read(other.unit())?.is_in_use();
        ensure!(!is_installed, "{}", other_role_message(other, other.unit()));
    }
    Ok(())
}

fn other_role_message(role: Role, evidence: &str) -> String {
    let description = if role == Role::Server { "a server" } else { "an agent" };
    format!("this machine is already {description} ({evidence}); to change its role, run `skiff uninstall` first")
}

/// The environment file takes precedence over the configuration file, so it must not contradict a flag.
fn check_env_file(role: Role, new_keys: &Keys) -> anyhow::Result<()> {
    for (key, value) in env_keys(role)? {
        if key == "config" || new_keys.get(&key).is_some_and(|new_value| !config_edit::is_same(new_value, &value)) {
            let file = role.env_file();
            bail!("{} sets --{key}, which takes precedence over {DEFAULT_PATH}; remove it there first", file.display());
        }
    }
    Ok(())
}

/// Uses a flag's alias as its key if the file does.
fn with_installed_aliases(installed: &Settings, new_keys: Keys) -> Keys {
    let command = FLAGS.command(installed.role);
    let alias = |key: &str| {
        let aliases = command.get_arguments().find(|arg| arg.get_long() == Some(key))?.get_all_aliases()?;
        aliases.into_iter().find(|alias| installed.keys.contains_key(*alias)).map(String::from)
    };
    new_keys.into_iter().map(|(key, value)| (alias(&key).unwrap_or(key), value)).collect()
}

/// Rejects settings that would abandon the machine's identity in its cluster.
fn check_data(installed: &Settings, requested_settings: &Settings, is_installed: bool) -> anyhow::Result<()> {
    let old_dir = installed.data_dir();
    let new_dir = requested_settings.data_dir();
    if let Some(notice) = crate::machine_name::duplicate_notice(&new_dir) {
        bail!(notice);
    }

    if is_installed && Role::of_data(&old_dir).is_some() {
        ensure!(
            old_dir == new_dir || old_dir.canonicalize().ok() == new_dir.canonicalize().ok(),
            "Skiff is installed with the data directory {}; to change it, stop the service, move the directory and set \
             data-dir in {DEFAULT_PATH}, or run `skiff uninstall` first",
            old_dir.display()
        );
        let name = installed.name();
        let is_renamed = requested_settings.given_name().is_some_and(|requested| requested != name)
            && old_dir.join("agent/node.crt").exists();
        ensure!(!is_renamed, "this machine has joined as {name}; to rename it, run `skiff uninstall` first");
    }

    match Role::of_data(&new_dir) {
        // Only the node's part remains of a server whose data is missing or was set aside.
        Some(Role::Agent) if is_installed && crate::missing_data::location_file("server").exists() => Ok(()),
        Some(role) if role != requested_settings.role => {
            bail!(other_role_message(role, &format!("its data is in {}", new_dir.display())))
        }
        _ => Ok(()),
    }
}

/// A machine that has yet to join needs a token for its role.
fn check_token(settings: &Settings) -> anyhow::Result<()> {
    let role = settings.role;
    let is_new = Role::of_data(&settings.data_dir()) != Some(role);
    let is_joining = role == Role::Agent || settings.keys.contains_key("join");
    let create_command = if role == Role::Server { "skiff token create --server" } else { "skiff token create" };

    match settings.get("token").map(|token| token.parse::<Token>()).transpose().context("--token")? {
        None if is_new && is_joining => bail!("joining a cluster needs --token; run `{create_command}` on a server"),
        Some(_) if is_new && !is_joining => {
            bail!("--token needs --join; without it, the server would create a new cluster")
        }
        Some(token) if is_new && role == Role::Server && token.role != skiff_identity::Role::Server => {
            bail!("this token is for agents; run `{create_command}` on a server")
        }
        _ => Ok(()),
    }
}

/// A package's units are used as they are, so units in /etc, which would hide them, are removed.
fn unit_changes(is_package: bool) -> anyhow::Result<Vec<FileChange>> {
    let mut changes = Vec::new();
    for (name, text) in UNITS {
        let path = Path::new(UNIT_DIR).join(name);
        let before = read(&path)?;
        let after = (!is_package).then(|| text.as_bytes().to_vec());
        if before == after {
            continue;
        }

        ensure!(!path.is_symlink() || before != Some(Vec::new()), "{name} is masked; run `systemctl unmask {name}`");
        if let Some(old) = before.as_ref().filter(|old| *old != text.as_bytes()) {
            ensure!(
                !has_own_command(&String::from_utf8_lossy(old), text),
                "{} has an ExecStart of its own; move its flags to {DEFAULT_PATH} and delete the file",
                path.display()
            );
            let saved = systemd::saved_unit(name);
            changes.push(FileChange { before: read(&saved)?, path: saved, after: before.clone(), mode: 0o600 });
        }
        changes.push(FileChange { path, before, after, mode: 0o644 });
    }
    Ok(changes)
}

/// Makes the unit wait for the data directory's mount, and drops records that an older `skiff uninstall` left behind.
fn data_changes(settings: &Settings, was_installed: bool) -> anyhow::Result<Vec<FileChange>> {
    let drop_in = data_location::drop_in(settings.role, &settings.data_dir());
    let mut desired_files = vec![(data_location::drop_in_path(settings.role), drop_in.map(String::into_bytes))];
    if !was_installed {
        desired_files.extend(Role::ALL.map(|role| (crate::missing_data::location_file(role.name()), None)));
    }

    let mut changes = Vec::new();
    for (path, after) in desired_files {
        let before = read(&path)?;
        if before != after {
            changes.push(FileChange { path, before, after, mode: 0o644 });
        }
    }
    Ok(changes)
}

/// Whether a unit's `ExecStart` is none that Skiff has shipped. Replacing it would drop flags such as `--data-dir`.
fn has_own_command(unit: &str, shipped: &str) -> bool {
    // COMPAT(0.1): the command of those units.
    let legacy_command = "ExecStart=/usr/local/bin/skiff agent --server ${SERVER} $OPTIONS";
    let mut commands = unit.lines().map(str::trim).filter(|line| line.starts_with("ExecStart="));
    commands.any(|command| command != legacy_command && !shipped.lines().any(|line| line == command))
}

/// Whether the service is stopped, runs another binary, or started before its files were last edited.
fn is_outdated(unit: &Unit, role: Role) -> bool {
    let (Some(binary), Some(started)) = (unit.binary(), unit.started()) else { return true };
    let files = [DEFAULT_PATH.into(), role.env_file(), Path::new(UNIT_DIR).join(role.unit())];
    let now = std::time::SystemTime::now();
    let is_edited = files.iter().flat_map(|file| file.metadata()?.modified()).any(|time| started < time && time <= now);
    is_edited || !is_same_file(&binary, RUNNING_BINARY.as_ref())
}

/// Whether two files have the same content.
fn is_same_file(first: &Path, second: &Path) -> bool {
    let compare = || -> std::io::Result<bool> {
        let first_metadata = first.metadata()?;
        let second_metadata = second.metadata()?;
        let has_same_size = first_metadata.len() == second_metadata.len();
        let is_same_inode =
            (first_metadata.dev(), first_metadata.ino()) == (second_metadata.dev(), second_metadata.ino());
        if !has_same_size || is_same_inode {
            return Ok(has_same_size);
        }

        let open = |path| std::fs::File::open(path).map(|file| std::io::BufReader::with_capacity(1 << 20, file));
        let mut first_reader = open(first)?;
        let mut second_reader = open(second)?;
        loop {
            let left = first_reader.fill_buf()?;
            let right = second_reader.fill_buf()?;
            let count = left.len().min(right.len());
            if count == 0 || left[..count] != right[..count] {
                return Ok(left.is_empty() && right.is_empty());
            }
            first_reader.consume(count);
            second_reader.consume(count);
        }
    };
    compare().unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_with_added_flags_is_recognised() {
        let shipped = UNITS[1].1;
        assert!(!has_own_command(shipped, shipped));
        assert!(!has_own_command("ExecStart=/usr/local/bin/skiff agent --server ${SERVER} $OPTIONS\r\n", shipped));
        assert!(has_own_command("ExecStart=/usr/local/bin/skiff agent --data-dir /srv $OPTIONS\n", shipped));
    }

    #[test]
    fn flags_become_keys_with_absolute_paths() {
        let flags = "--data-dir d --no-agent --registry-ca r:5000=ca.crt --tls-san a --tls-san b --audit-log-path -";
        let matches =
            FLAGS.parse_partial(Role::Server, &flags.split(' ').map(String::from).collect::<Vec<_>>()).unwrap();
        let here = std::env::current_dir().unwrap().display().to_string();
        let expected = skiff_json::json!({
            "data-dir": format!("{here}/d"), "no-agent": true, "registry-ca": [format!("r:5000={here}/ca.crt")],
            "tls-san": ["a", "b"], "audit-log-path": "-",
        });

        assert_eq!(skiff_json::Value::Object(FLAGS.given_keys(Role::Server, &matches).unwrap()), expected);
    }
}
