//! The flags of the commands that deploy services.

use crate::commands::compose::images::ImageArgs;
use crate::commands::compose::state::WaitArgs;
use anyhow::{Context as _, ensure};
use skiff_compose::{Project, Settings, dns_label};

/// The flags that `up` and `run` share.
#[derive(clap::Args, Debug)]
pub struct DeployArgs {
    #[command(flatten)]
    pub(super) images: ImageArgs,
    /// Leave the dependencies of the named services as they are
    #[arg(long)]
    pub(super) no_deps: bool,
    /// Remove the services that are no longer in the file
    #[arg(long)]
    pub(super) remove_orphans: bool,
    #[command(flatten)]
    pub waiting: WaitArgs,
}

#[derive(clap::Args, Debug, Default)]
pub struct ChangeArgs {
    /// Replace the pods even if nothing has changed
    #[arg(long)]
    pub(super) force_recreate: bool,
    /// Keep the settings of the services that exist
    #[arg(long, conflicts_with_all = ["force_recreate", "renew_anon_volumes", "rebind"])]
    pub(super) no_recreate: bool,
    /// Create new services stopped
    #[arg(long)]
    pub(super) no_start: bool,
    /// Give the services new anonymous volumes; the old PVCs remain
    #[arg(short = 'V', long)]
    pub(super) renew_anon_volumes: bool,
    /// Number of pods, in place of the file's; repeatable
    #[arg(long, value_name = "SERVICE=NUMBER")]
    scale: Vec<String>,
    /// Choose the place of the bind mounts at or below this path again; no data is moved or deleted
    #[arg(long, value_name = "PATH", conflicts_with_all = ["services", "no_deps"])]
    rebind: Vec<String>,
    /// Stop the changed services first, and kill their containers after this time
    #[arg(short, long, value_name = "SECONDS", value_parser = skiff_types::duration::parse_whole_seconds::<u64>)]
    pub(super) timeout: Option<u64>,
    /// Accepted for compatibility
    #[arg(long, hide = true)]
    no_color: bool,
}

impl ChangeArgs {
    /// Whether restoring the previous objects would revert the change.
    pub fn can_be_undone(&self) -> bool {
        !self.no_start && !self.renew_anon_volumes && self.rebind.is_empty()
    }

    pub(super) fn add_to(&self, settings: &mut Settings, project: &Project) -> anyhow::Result<()> {
        let enabled = project.enabled_services(&settings.profiles);
        for entry in &self.scale {
            let parsed = entry.split_once('=').and_then(|(name, count)| Some((name.to_owned(), count.parse().ok()?)));
            let (name, count) = parsed.with_context(|| format!("--scale {entry} is not SERVICE=NUMBER"))?;
            ensure!(
                enabled.contains(&name) || settings.services.contains(&name),
                "--scale: there is no service {name}"
            );
            settings.scale.insert(dns_label(&name), count);
        }

        if self.force_recreate {
            for name in if settings.services.is_empty() { &enabled } else { &settings.services } {
                let count = settings.record.recreations.entry(dns_label(name)).or_default();
                *count = count.wrapping_add(1);
            }
        }

        let dir = std::env::current_dir()?;
        settings.rebind = self.rebind.iter().map(|path| skiff_compose::absolute(&dir, path)).collect();
        settings.renews_anonymous = self.renew_anon_volumes;
        Ok(())
    }
}
