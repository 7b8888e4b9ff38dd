//! Collects what this machine has without a server: the settings and logs of its service, or of its local cluster.

use super::health;
use super::settings::{FLAGS, Settings};
use super::systemd::{self, Unit};
use anyhow::{Context as _, ensure};
use futures_util::future::LocalBoxFuture;
use skiff_client::Api;
use skiff_json::{Value, json};
use skiff_operations::doctor::bundle::LocalSources;
use skiff_operations::doctor::bundle::archive::{Archive, component};
use skiff_operations::doctor::bundle::cluster::add_machine;
use skiff_operations::timeout::within;
use skiff_routes::debug::DebugRequest;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::Duration;

const LOG_BYTES_MAX: u64 = 4 << 20;
const JOURNAL_TIMEOUT: Duration = Duration::from_secs(15);

pub struct Sources {
    pub installed: anyhow::Result<Option<(Settings, Unit)>>,
    /// The folder of the selected cluster, if that is a local one.
    pub cluster_dir: PathBuf,
}

impl Sources {
    fn settings(&self) -> Option<&Settings> {
        self.installed.iter().flatten().next().map(|(settings, _)| settings)
    }
}

impl LocalSources for Sources {
    fn own_server(&self) -> Option<Api> {
        health::server_api(self.settings()?).ok()
    }

    fn known_servers(&self) -> Vec<String> {
        self.settings().into_iter().flat_map(health::agent_apis).flatten().map(|api| api.host().to_owned()).collect()
    }

    fn collect<'a>(
        &'a self,
        is_incomplete: &'a dyn Fn(&str) -> bool,
        archive: &'a mut Archive,
    ) -> LocalBoxFuture<'a, anyhow::Result<()>> {
        Box::pin(async move {
            match &self.installed {
                Ok(Some((settings, unit))) => {
                    archive.add_json("local/service.json", describe_service(settings, unit))?;
                    if is_incomplete(&settings.name()) {
                        collect_logs(settings, archive).await?;
                    }
                }
                Ok(None) => {}
                Err(error) => archive.note_missing(&format!("this machine's service: {error:#}")),
            }
            collect_cluster(&self.cluster_dir, is_incomplete, archive)
        })
    }
}

fn describe_service(settings: &Settings, unit: &Unit) -> Value {
    json!({
        "name": settings.name(), "role": settings.role, "unitState": unit.state, "settings": public_settings(settings),
    })
}

async fn collect_logs(settings: &Settings, archive: &mut Archive) -> anyhow::Result<()> {
    add_log(archive, "local/journal.log", journal(settings.role.unit()).await)?;

    if settings.runs_pods() {
        let request = DebugRequest { with_log: true, log_filter: None };
        add_machine(archive, "local", health::agent_report(settings, request).await)?;
    }
    Ok(())
}

/// Adds the log files of the wanted machines, if `dir` is the folder of a local cluster.
fn collect_cluster(dir: &Path, is_wanted: impl Fn(&str) -> bool, archive: &mut Archive) -> anyhow::Result<()> {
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
    let command = FLAGS.command(settings.role);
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
    use skiff_operations::service::layout::Role;

    #[test]
    fn credentials_and_unknown_settings_are_hidden() {
        let keys = json!({"listen": ":1", "bootstrap-token": ["hidden"], "s3-secret-key": "hidden", "tokn": "hidden"});
        let public = public_settings(&Settings { role: Role::Server, keys: keys.as_object().unwrap().clone() });

        assert_eq!(public["listen"], ":1");
        assert!(!public.to_string().contains("hidden"), "{public}");
    }
}
