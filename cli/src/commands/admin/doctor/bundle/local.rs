//! Collects what this machine has without a server: the settings and logs of its service, or of its local cluster.

use super::archive::{Archive, component};
use super::cluster::add_machine;
use crate::commands::service::health;
use crate::commands::service::settings::Settings;
use crate::commands::service::systemd::{self, Unit};
use crate::commands::shared::debug::within;
use anyhow::{Context as _, ensure};
use skiff_daemon::debug::DebugRequest;
use skiff_json::{Value, json};
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::Path;
use std::time::Duration;

const LOG_BYTES_MAX: u64 = 4 << 20;
const JOURNAL_TIMEOUT: Duration = Duration::from_secs(15);

pub fn describe_service(settings: &Settings, unit: &Unit) -> Value {
    json!({
        "name": settings.name(), "role": settings.role, "unitState": unit.state, "settings": public_settings(settings),
    })
}

pub async fn collect_logs(settings: &Settings, archive: &mut Archive) -> anyhow::Result<()> {
    add_log(archive, "local/journal.log", journal(settings.role.unit()).await)?;

    if settings.runs_pods() {
        let request = DebugRequest { with_log: true, log_filter: None };
        add_machine(archive, "local", health::agent_report(settings, request).await)?;
    }
    Ok(())
}

/// Adds the log files of the wanted machines, if `dir` is the folder of a local cluster.
pub fn collect_cluster(dir: &Path, is_wanted: impl Fn(&str) -> bool, archive: &mut Archive) -> anyhow::Result<()> {
    let names = match skiff_local::Folder::find(dir) {
        Ok(folder) => folder.map(|folder| folder.nodes()).unwrap_or_default(),
        Err(error) => {
            archive.note_missing(&format!("the logs of the local cluster: {error:#}"));
            return Ok(());
        }
    };

    for name in names.iter().filter(|name| is_wanted(name)) {
        let file = format!("{}.log", component(name));
        add_log(archive, &format!("local/{file}"), tail(&dir.join(&file)))?;
    }
    Ok(())
}

fn add_log(archive: &mut Archive, path: &str, log: anyhow::Result<String>) -> anyhow::Result<()> {
    match log {
        Ok(log) => archive.add_text(path, &log)?,
        Err(error) => archive.note_missing(&format!("{path}: {error:#}")),
    }
    Ok(())
}

/// Hides the values of credentials, and of unknown keys, which may be misspelled credentials.
fn public_settings(settings: &Settings) -> Value {
    let command = settings.role.command();
    let entries = settings.keys.iter().map(|(key, value)| {
        let is_known = command.get_arguments().any(|flag| flag.get_long() == Some(key));
        let is_credential = ["token", "key", "secret", "password"].iter().any(|ending| key.ends_with(ending));
        (key.clone(), if is_known && !is_credential { value.clone() } else { json!("[redacted]") })
    });
    entries.collect()
}

async fn journal(unit: &str) -> anyhow::Result<String> {
    ensure!(systemd::is_booted(), "this machine does not run systemd");

    let mut journalctl = tokio::process::Command::new("journalctl");
    journalctl.args(["--unit", unit, "--lines=10000", "--output=short-iso", "--utc", "--no-pager"]).kill_on_drop(true);
    let output = within(JOURNAL_TIMEOUT, async { journalctl.output().await.context("running journalctl") }).await?;

    ensure!(output.status.success(), "journalctl failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn tail(path: &Path) -> anyhow::Result<String> {
    let mut file = std::fs::File::open(path).with_context(|| format!("opening {}", path.display()))?;
    let start = file.metadata()?.len().saturating_sub(LOG_BYTES_MAX);
    file.seek(SeekFrom::Start(start))?;

    let mut bytes = Vec::new();
    file.take(LOG_BYTES_MAX).read_to_end(&mut bytes)?;

    // In a line that was cut, a credential may have lost the prefix by which it is recognized.
    Ok(String::from_utf8_lossy(&bytes).split_inclusive('\n').skip(usize::from(start > 0)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::service::settings::Role;

    #[test]
    fn credentials_and_unknown_settings_are_hidden() {
        let keys = json!({"listen": ":1", "bootstrap-token": ["hidden"], "s3-secret-key": "hidden", "tokn": "hidden"});
        let public = public_settings(&Settings { role: Role::Server, keys: keys.as_object().unwrap().clone() });

        assert_eq!(public["listen"], ":1");
        assert!(!public.to_string().contains("hidden"), "{public}");
    }
}
