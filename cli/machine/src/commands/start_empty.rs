//! `skiff start-empty`: the operator's decision to go on without data that is missing or damaged. It deletes nothing.

use crate::service::data_location;
use crate::{missing_data, set_aside};
use anyhow::{Context as _, ensure};
use skiff_console::confirm::ConfirmArgs;
use skiff_pods::{LocalFolders, LocalVolumeError, LocalVolumes};
use std::path::PathBuf;

/// Go on without data of this machine that is lost or damaged; what remains of it is moved aside
#[derive(clap::Args, Debug)]
pub struct StartEmptyArgs {
    #[command(subcommand)]
    target: Target,
}

#[derive(clap::Subcommand, Debug)]
enum Target {
    /// Give up this server's copy of the cluster, so that it can join the other servers again
    Server(Options),
    /// Give up the cluster, so that this server creates an empty one; volumes and backups are kept
    Cluster(Options),
    /// Give up this node's identity, so that it can join as a new machine; volumes are kept
    Node(Options),
    /// Let pods start on an empty directory in place of a missing volume or Compose folder
    Volume {
        /// The volume's name, as in the pod's FailedMount event
        name: String,
        #[command(flatten)]
        options: Options,
    },
    /// Use agent/volumes as it is now, in place of the missing disk that held it
    VolumeDisk(Options),
}

#[derive(clap::Args, Debug)]
struct Options {
    /// Data directory [default: that of the installed service, or /var/lib/skiff]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

pub fn run(args: &StartEmptyArgs) -> anyhow::Result<()> {
    ensure!(nix::unistd::geteuid().is_root(), "changing the data directory needs root: run it with sudo");
    let (Target::Server(options)
    | Target::Cluster(options)
    | Target::Node(options)
    | Target::Volume { options, .. }
    | Target::VolumeDisk(options)) = &args.target;

    let data_dir = data_location::or_installed(options.data_dir.as_deref());
    for part in ["server", "agent"] {
        skiff_runtime::data_format::check(&data_dir.join(part))?;
    }

    let machine = Machine { is_installed: data_location::is_installed(&data_dir), data_dir, confirm: options.confirm };
    match &args.target {
        Target::Server(_) => machine.server(),
        Target::Cluster(_) => machine.cluster(),
        Target::Node(_) => machine.node(),
        Target::Volume { name, .. } => machine.volume(name),
        Target::VolumeDisk(_) => machine.volume_disk(),
    }
}

struct Machine {
    data_dir: PathBuf,
    is_installed: bool,
    confirm: ConfirmArgs,
}

impl Machine {
    fn server(&self) -> anyhow::Result<()> {
        self.check_not_clone()?;
        let _stopped = self.reserve_server()?;
        outln!("This sets aside this server's store, keys and images. Its pods, volumes and backups stay.");
        outln!("It needs other servers that have a quorum; in a cluster of two, run `skiff recover` on the other.");
        outln!("On the only server, use `skiff backup restore` instead.");
        self.confirm.ask()?;

        if self.is_installed {
            missing_data::allow_join(&self.data_dir)?;
        }
        self.set_aside([(None, "server".into())])?;

        outln!("On a server of the cluster:");
        outln!("  skiff member rm NAME           # this server, if `skiff member ls` lists it");
        if !self.data_dir.join("agent/node.key").exists() {
            self.forget("agent")?;
            outln!("  kubectl delete node NAME       # this machine's Node, if it had one");
        }
        outln!("  skiff token create --server    # then run the printed command here");
        Ok(())
    }

    fn cluster(&self) -> anyhow::Result<()> {
        let _stopped = self.reserve_server()?;
        self.check_agent_stopped()?;
        outln!("This sets aside the cluster's objects, keys and images, so that this server creates an EMPTY CLUSTER.");
        outln!(
            "The pods on this machine will stop, and other nodes must join again. Volumes and backups stay on disk."
        );
        self.confirm.ask()?;

        self.set_aside(set_aside::node_identity().chain([(None, "server".into())]))?;
        self.forget("agent")?;
        self.forget("server")?;
        outln!("A waiting server now continues; start a stopped one. If its settings have `join`, remove that first.");
        Ok(())
    }

    fn node(&self) -> anyhow::Result<()> {
        self.check_not_clone()?;
        self.check_had("agent")?;
        self.check_agent_stopped()?;
        outln!("This sets aside this node's identity, so that it joins as a new machine. Its volumes stay on disk.");
        self.confirm.ask()?;

        self.set_aside(set_aside::node_identity())?;
        self.forget("agent")?;
        outln!("On a server of the cluster:");
        outln!("  kubectl delete node NAME    # this machine's former Node");
        if !self.data_dir.join("server/ca.key").exists() {
            outln!("  skiff token create          # then run the printed command here");
        }
        Ok(())
    }

    fn volume(&self, name: &str) -> anyhow::Result<()> {
        let folders = LocalFolders::new(&self.volume_dir());
        if let Some(folder) = folders.awaited(name).context("reading the node's folder records")? {
            outln!("The pods of the folder {folder} will start WITHOUT ITS DATA, on whatever is at that path now.");
            outln!("New backups will replace those that have the data, so copy one out of the backup folder first.");
            self.confirm.ask()?;

            folders.accept(&folder).with_context(|| format!("recording {folder}"))?;
            outln!("the pods of the folder {folder} can start");
            return Ok(());
        }

        let volumes = LocalVolumes::new(&self.volume_dir());
        let missing = volumes.missing().context("reading the node's volume records")?;
        ensure!(
            missing.iter().any(|volume| volume == name),
            "no volume {name:?} is missing from {} (missing: {}); run this on the node that the pod's event names",
            self.volume_dir().display(),
            if missing.is_empty() { "none".to_owned() } else { missing.join(", ") }
        );
        if let Err(error @ LocalVolumeError::DiskMissing(_)) = volumes.check(name) {
            return Err(error.into());
        }

        outln!("The pods of the volume {name} will start WITHOUT ITS DATA.");
        outln!("New backups will replace those that have the data, so copy one out of the backup folder first.");
        self.confirm.ask()?;

        volumes.accept_volume(name).with_context(|| format!("creating {name} in {}", self.volume_dir().display()))?;
        outln!("the pods of the volume {name} can start");
        Ok(())
    }

    fn volume_disk(&self) -> anyhow::Result<()> {
        let dir = self.volume_dir();
        let volumes = LocalVolumes::new(&dir);
        match volumes.check_disk() {
            Err(LocalVolumeError::DiskMissing(_)) => {}
            Err(error) => return Err(error.into()),
            Ok(()) => anyhow::bail!("no disk is missing from {}; nothing was changed", dir.display()),
        }

        outln!(
            "This node will use {} as it is now. A disk that is mounted there later hides new volumes.",
            dir.display()
        );
        self.confirm.ask()?;

        volumes.accept_disk().with_context(|| format!("creating {}", dir.display()))?;
        outln!("new volumes can be created");
        for name in volumes.missing()? {
            outln!("{name} is still missing; restore it, or run `skiff start-empty volume {name}`");
        }
        Ok(())
    }

    fn volume_dir(&self) -> PathBuf {
        self.data_dir.join("agent/volumes")
    }

    /// On a clone, the usual next steps would remove the original from the cluster.
    fn check_not_clone(&self) -> anyhow::Result<()> {
        match crate::machine_name::duplicate_notice(&self.data_dir) {
            Some(notice) => anyhow::bail!("nothing was changed: {notice}"),
            None => Ok(()),
        }
    }

    fn check_had(&self, part: &str) -> anyhow::Result<()> {
        let is_recorded = self.is_installed && missing_data::location_file(part).exists();
        // A server that is started by hand has no record, and waits if only its node's data remains.
        let may_be_waiting = !self.is_installed && self.data_dir.join("agent/node.crt").exists();
        ensure!(
            is_recorded || self.data_dir.join(part).exists() || may_be_waiting,
            "no {part} has used {}, so nothing was changed; check the machine and --data-dir",
            self.data_dir.display()
        );
        Ok(())
    }

    fn reserve_server(&self) -> anyhow::Result<impl Sized> {
        self.check_had("server")?;
        skiff_store::reserve(&self.data_dir.join("server/store"))
            .context("the server is running with its data; to give that up, run `systemctl stop skiff-server` first")
    }

    fn check_agent_stopped(&self) -> anyhow::Result<()> {
        let is_running =
            std::fs::File::open(self.data_dir.join("agent/lock")).is_ok_and(|lock| lock.try_lock().is_err());
        ensure!(!is_running, "the agent is running with its data; to give that up, stop its service first");
        Ok(())
    }

    fn set_aside(&self, moves: impl IntoIterator<Item = set_aside::Move>) -> anyhow::Result<()> {
        for folder in set_aside::replace(&self.data_dir, "before-start-empty", &Vec::from_iter(moves))? {
            outln!("moved the existing data to {}", folder.display());
        }
        Ok(())
    }

    fn forget(&self, part: &str) -> anyhow::Result<()> {
        if self.is_installed { missing_data::forget(part) } else { Ok(()) }
    }
}
