//! `skiff uninstall`: stops the services and pods, and removes what Skiff has added to this machine.
//!
//! Each step looks at what exists, so the command works on a partial or manual installation and can be repeated. The
//! settings are removed last, because they name the data directory.

use crate::installation::data::Data;
use crate::installation::membership::{self, Departure};
use crate::installation::mounts::{Remover, remove_if_empty};
use crate::installation::sudo_link;
use crate::local_cluster;
use crate::service::data_location::drop_in_path;
use crate::service::settings::Settings;
use crate::service::systemd::{self, SHUTDOWN_UNIT, UNITS, Unit, systemctl};
use anyhow::{Context as _, ensure};
use skiff_console::confirm::ConfirmArgs;
use skiff_console::progress::ProgressArgs;
use skiff_operations::service::config_file::DEFAULT_PATH;
use skiff_operations::service::layout::{BINARY, DEFAULT_DATA_DIR, PACKAGE_BINARY, Role, UNIT_DIR};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Lets systemd stop the shutdown unit, without running its command.
const ALLOW_STOP: &str = "[Unit]\nRefuseManualStop=no\n[Service]\nExecStop=\nExecStop=/bin/true\n";

/// Remove Skiff from this machine, and delete its pods, store, keys and logs; --purge also deletes volumes and backups
#[derive(clap::Args, Debug)]
pub struct UninstallArgs {
    /// Also delete this machine's volumes and backups
    #[arg(long)]
    purge: bool,
    /// Uninstall even if the other servers lose their quorum, or replicated volumes stop
    #[arg(long)]
    force: bool,
    /// Data directory [default: that of the installed service, or /var/lib/skiff]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    progress: ProgressArgs,
}

pub async fn run(args: UninstallArgs) -> anyhow::Result<ExitCode> {
    ensure!(nix::unistd::geteuid().is_root(), "removing a service needs root: run it with sudo");
    let _lock = systemd::lock()?;
    let installations = find_installations(args.data_dir.as_deref())?;
    let data: Vec<_> = installations.iter().map(Data::of).collect();

    outln!("This stops the pods on this machine, and removes Skiff's services, settings, images and logs.");
    let mut leaving = Vec::new();
    for (settings, data) in installations.iter().zip(&data) {
        let is_server = Role::of_data(&data.dir) == Some(Role::Server);
        let departure = if is_server { Some(membership::departure(settings).await) } else { None };
        match &departure {
            Some(Departure::Needed(fix)) if !args.force => return Err(membership::needed(fix)),
            Some(Departure::Leave) => {
                membership::warn_of_images(settings).await;
                leaving.push(settings);
            }
            _ => {}
        }
        check_storage(data, &args).await?;
        for line in &consequences(settings, data, departure.as_ref(), args.purge)? {
            outln!("{line}");
        }
    }
    args.confirm.ask()?;

    let step = args.progress.step("stopping the pods");
    for data in data.iter().filter(|data| skiff_node::pods::shutdown::is_agent_running(&data.dir)) {
        // Pods that do not terminate in time are killed below.
        let _ = skiff_base::process::self_command().args(["node-shutdown", "--data-dir"]).arg(&data.dir).output();
    }

    for settings in leaving {
        step.set_message("leaving the cluster");
        match membership::leave(settings).await {
            Err(error) if args.force => outln!("continuing because of --force: {error:#}"),
            result => result?,
        }
    }

    step.set_message("stopping the services");
    stop_units()?;
    data.iter().try_for_each(ensure_stopped)?;

    step.set_message("removing cgroups, mounts and the pod network");
    for data in &data {
        data.kill_pods()?;
        data.unmount()?;
        if let Some(ip) = skiff_network::virtual_ip::held(&data.dir) {
            skiff_network::virtual_ip::release(ip).context("removing the virtual IP")?;
        }
    }
    let ranges: Vec<_> = data.iter().flat_map(Data::ranges).collect();
    skiff_network::remove_node(&ranges, &crate::containers::network::ranges()).context("removing the pod network")?;
    skiff_runtime::apparmor::unload_unused().context("unloading the AppArmor profiles")?;

    step.set_message("removing files");
    data.iter().try_for_each(|data| data.remove(args.purge))?;
    let has_local_cluster =
        skiff_local::registry::all(&local_cluster::registry()).iter().any(|record| record.is_alive());
    remove_files(has_local_cluster)?;
    drop(step);

    report(&data, has_local_cluster);
    Ok(ExitCode::SUCCESS)
}

/// The settings for each data directory. A manual installation may run a server and a separate agent.
fn find_installations(data_dir: Option<&Path>) -> anyhow::Result<Vec<Settings>> {
    let mut installations = Vec::new();
    for role in Role::ALL {
        let mut settings = match Settings::load(role) {
            Err(_) if data_dir.is_some() => Settings { role, keys: Default::default() },
            loaded => loaded.context("cannot find the data directory; fix this file, or pass --data-dir")?,
        };
        data_dir.into_iter().try_for_each(|dir| settings.set_data_dir(dir))?;
        let is_present = Unit::read(role.unit())?.is_in_use() || Role::of_data(&settings.data_dir()) == Some(role);
        installations.push((is_present || role.env_file().exists(), settings));
    }

    if installations.iter().any(|(is_present, _)| *is_present) {
        installations.retain(|(is_present, _)| *is_present);
    }
    installations.dedup_by_key(|(_, settings)| settings.data_dir());
    Ok(installations.into_iter().map(|(_, settings)| settings).collect())
}

/// Fails if this would take a second copy of the replicated volumes offline.
async fn check_storage(data: &Data, args: &UninstallArgs) -> anyhow::Result<()> {
    let Some(paths) = data.storage().filter(skiff_ceph::Paths::has_daemons) else { return Ok(()) };

    let reason = skiff_ceph::reason_to_stay(&paths).await.unwrap_or_else(|error| {
        Some(format!("this machine may have the last copy of the replicated volumes, and Ceph cannot tell ({error:#})"))
    });
    match reason {
        Some(reason) if args.force => outln!("Continuing because of --force: {reason}."),
        Some(reason) => anyhow::bail!("{reason}; wait until `skiff storage status` is healthy, or pass --force"),
        None => outln!("Replicated volumes lose a copy; afterwards, run `skiff storage add NEW --replace THIS-NODE`."),
    }

    outln!("It {} Ceph's data in {}.", if args.purge { "DELETES" } else { "keeps" }, paths.data.display());
    Ok(())
}

/// What the user loses and keeps.
fn consequences(
    settings: &Settings,
    data: &Data,
    departure: Option<&Departure>,
    purge: bool,
) -> anyhow::Result<Vec<String>> {
    let mut lines = Vec::new();
    let name = settings.name();
    let backups = data.backups();
    let keeps_backups = !purge || !data.purges_backups()?;

    if crate::machine_name::duplicate_notice(&data.dir).is_some() {
        lines.push(format!("Another machine runs as {name}, and stays in the cluster."));
    } else if let Some(departure) = departure {
        let contents = "the cluster's objects, Secrets and CA";
        lines.push(match departure {
            Departure::Unknown => {
                format!("It deletes this server's copy of {contents}. If it is the only server, the cluster is lost.")
            }
            Departure::OnlyServer => format!("This is the only server, so it DELETES THE CLUSTER: {contents}."),
            Departure::NotMember => {
                "The cluster has no server at this machine's address; see `skiff member ls`.".into()
            }
            Departure::Leave => "This server leaves the cluster first, so the cluster does not LOSE ITS QUORUM.".into(),
            Departure::Needed(_) => {
                "The cluster will LOSE ITS QUORUM, until you run `skiff recover` on a server.".into()
            }
            Departure::NoQuorum => format!(
                "The cluster has no quorum, and this may be the LAST COPY of {contents}. To keep the cluster, start the \
                 other servers or run `skiff recover` instead."
            ),
        });
        if *departure == Departure::Leave && settings.runs_pods() {
            lines
                .push(format!("The cluster keeps the Node; afterwards, run `kubectl delete node {name}` on a server."));
        }

        let newest = backups.iter().flat_map(|file| file.metadata()?.modified()).max().filter(|_| keeps_backups);
        let state = match newest.and_then(|time| time.elapsed().ok()) {
            Some(age) => format!(
                "Changes since the last backup, {} ago, are in no backup",
                skiff_types::plural::count(age.as_secs() / 60, "minute")
            ),
            None if backups.is_empty() => "There is NO BACKUP on this machine".into(),
            None => "No backup will remain on this machine".into(),
        };
        lines.extend(
            matches!(departure, Departure::Unknown | Departure::OnlyServer)
                .then(|| format!("{state}; to save the cluster, run `skiff backup create FILE` first.")),
        );
    } else if data.dir.join("agent/node.crt").exists() {
        lines.push(format!("The cluster keeps the Node; afterwards, run `kubectl delete node {name}` on a server."));
    }

    let volume_dir = data.dir.join("agent/volumes");
    let stored = [
        ("volumes", data.volumes().len(), &volume_dir, !purge),
        ("backups", backups.len(), &data.backup_dir, keeps_backups),
    ];
    for (contents, count, dir, is_kept) in stored.into_iter().filter(|(_, count, ..)| *count > 0) {
        lines.push(format!(
            "It {} the {contents} in {} ({count}).",
            if is_kept { "keeps" } else { "DELETES" },
            dir.display()
        ));
    }
    Ok(lines)
}

fn stop_units() -> anyhow::Result<()> {
    for (name, _) in UNITS {
        let unit = Unit::read(name)?;
        if unit.is_enabled {
            systemctl(&["disable", "--no-reload", name])?;
        }

        if unit.is_active && name == SHUTDOWN_UNIT {
            let drop_in = Path::new("/run/systemd/system").join(format!("{name}.d"));
            std::fs::create_dir_all(&drop_in)?;
            std::fs::write(drop_in.join("uninstall.conf"), ALLOW_STOP)?;
            let stopped = systemctl(&["daemon-reload"]).and_then(|_| systemctl(&["stop", name]));
            std::fs::remove_file(drop_in.join("uninstall.conf"))?;
            remove_if_empty(&drop_in);
            stopped?;
        } else if unit.is_active {
            systemctl(&["stop", name])?;
        }

        // COMPAT(0.1): those pods are in the unit's cgroup. Both commands fail if there is nothing to do.
        let _ = systemctl(&["kill", "--signal=KILL", name]);
        let _ = systemctl(&["reset-failed", name]);
    }
    Ok(())
}

/// Fails if a server or an agent that systemd does not manage still uses the directory.
fn ensure_stopped(data: &Data) -> anyhow::Result<()> {
    let locks = [data.dir.join("agent/lock"), data.dir.join("server/store/lock")];
    let is_held = |path: &PathBuf| std::fs::File::open(path).is_ok_and(|file| file.try_lock().is_err());
    // A process that was just killed holds its locks until the kernel has freed its memory.
    for _ in 0..100 {
        if !locks.iter().any(is_held) {
            return Ok(());
        }
        std::thread::sleep(std::time::Duration::from_millis(30));
    }
    anyhow::bail!("a server or agent still uses {}; stop it, and run this command again", data.dir.display())
}

/// A running local cluster still needs the binary, and shares the locks on user namespace ranges.
fn remove_files(has_local_cluster: bool) -> anyhow::Result<()> {
    let mut files = vec![PathBuf::from("/run/skiff/cgroup-limits")];
    for (name, _) in UNITS {
        let unit_dir = Path::new(UNIT_DIR);
        files.extend([
            unit_dir.join("multi-user.target.wants").join(name),
            unit_dir.join(name),
            systemd::saved_unit(name),
        ]);
    }
    files.extend(Role::ALL.map(drop_in_path));
    files.extend(Role::ALL.map(|role| crate::missing_data::location_file(role.name())));
    files.extend(Role::ALL.map(Role::env_file));
    files.extend([DEFAULT_PATH, "/usr/local/bin/.skiff.upgrade", "/usr/bin/.skiff.upgrade"].map(PathBuf::from));
    if !has_local_cluster {
        files.extend(sudo_link::is_installed().then(|| PathBuf::from(sudo_link::LINK)));
        files.extend(["/run/skiff-user-ranges", BINARY].map(PathBuf::from));
        remove_if_empty("/run/skiff-storage".as_ref());
    }

    let remover = Remover::new(&[])?;
    for file in files {
        remover.remove(&systemd::unfinished(&file))?;
        remover.remove(&file)?;
    }

    Role::ALL.map(drop_in_path).iter().filter_map(|file| file.parent()).for_each(remove_if_empty);
    for dir in ["/etc/skiff", "/run/skiff"] {
        remove_if_empty(dir.as_ref());
    }
    if systemd::is_booted() {
        systemctl(&["daemon-reload"])?;
    }
    Ok(())
}

fn report(data: &[Data], has_local_cluster: bool) {
    outln!("uninstalled Skiff");

    let settings = crate::installation::mounts::entries("/etc/skiff".as_ref());
    for path in data.iter().flat_map(Data::leftovers).chain(settings) {
        outln!("kept {}", path.display());
    }
    for data in data.iter().filter(|data| data.dir != Path::new(DEFAULT_DATA_DIR) && !data.volumes().is_empty()) {
        outln!("to delete the volumes later, run `skiff uninstall --purge --data-dir {}`", data.dir.display());
    }

    if has_local_cluster && Path::new(BINARY).exists() {
        outln!("kept {BINARY} for the local cluster that is running; after `skiff down`, run this command again");
    }
    if systemd::has_package() {
        outln!("{PACKAGE_BINARY} and its units belong to a package; remove it with `apt remove skiff`");
    }
}
