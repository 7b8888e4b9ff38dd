//! What the cluster commands need from the machine on which they run. Only the full binary can provide most of it.

use futures_util::future::LocalBoxFuture;
use skiff_backup::DiskThreshold;
use skiff_oci::Digest;
use skiff_operations::builds::args::BuildArgs;
use skiff_operations::doctor::bundle::LocalSources;
use skiff_operations::doctor::host::HostOptions;
use skiff_operations::doctor::report::DoctorReport;
use skiff_operations::push::Destination;
use skiff_operations::service::flags::ServiceFlags;
use skiff_restore::data_dir::DataDirRestore;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

pub type Pending<'a, T> = LocalBoxFuture<'a, anyhow::Result<T>>;

/// The state of a local cluster, or of this machine's server or agent.
pub struct LocalStatus {
    pub text: String,
    pub json: String,
    pub has_failed: bool,
    pub health: Option<skiff_health::Report>,
}

/// A cluster that `skiff up` has started.
pub trait LocalCluster {
    fn status(&self) -> Pending<'_, LocalStatus>;

    /// Restarts a server or an agent, and returns its new process ID.
    fn restart(&self, name: &str) -> anyhow::Result<i32>;
}

pub trait Machine {
    /// The name of its node, or else its host name.
    fn name(&self) -> anyhow::Result<String>;

    fn can_build_images(&self) -> bool;

    fn build_image(&self, args: BuildArgs) -> Pending<'static, ExitCode>;

    fn service_flags(&self) -> ServiceFlags;

    fn local_cluster(&self, dir: &Path) -> anyhow::Result<Box<dyn LocalCluster>>;

    /// Returns `None` if there is no server or agent. `data_dir` replaces that of the installed service.
    fn service_status<'a>(&self, data_dir: Option<&'a Path>) -> Pending<'a, Option<LocalStatus>>;

    /// Checks whether it can run a server, and returns a summary of the checks.
    fn preflight(&self, options: &HostOptions, report: &mut DoctorReport) -> anyhow::Result<String>;

    fn bundle_sources(&self, data_dir: Option<&Path>, cluster_dir: PathBuf) -> Option<Box<dyn LocalSources>>;

    /// The folder that its node has or would have, and the free space below which that node evicts pods.
    fn node_disk(&self) -> Option<(PathBuf, DiskThreshold)>;

    /// Pushes an image of `skiff build`, and returns its manifest. Returns `None` if there is no such image.
    fn push_built_image<'a>(
        &self,
        build_dir: &'a Path,
        name: &'a str,
        to: &'a Destination,
    ) -> Pending<'a, Option<Digest>>;

    fn restore_data_dir<'a>(&self, restore: DataDirRestore<'a>) -> Pending<'a, ()>;
}
