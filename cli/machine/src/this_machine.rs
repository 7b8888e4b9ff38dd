//! Gives the cluster commands access to this machine's service, data and local cluster.

use crate::flags::backups::disk_threshold;
use crate::local_cluster::LocalCluster;
use crate::service::{self, bundle, data_location, settings};
use crate::{machine_name, preflight, restore, status};
use skiff_backup::DiskThreshold;
use skiff_cluster::machine::{self, LocalStatus, Machine, Pending};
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

pub struct ThisMachine;

impl Machine for ThisMachine {
    fn name(&self) -> anyhow::Result<String> {
        machine_name::resolve(&data_location::or_installed(None), None, true)
    }

    fn can_build_images(&self) -> bool {
        crate::local_build::is_possible()
    }

    fn build_image(&self, args: BuildArgs) -> Pending<'static, ExitCode> {
        Box::pin(crate::local_build::run(args))
    }

    fn service_flags(&self) -> ServiceFlags {
        settings::FLAGS
    }

    fn local_cluster(&self, dir: &Path) -> anyhow::Result<Box<dyn machine::LocalCluster>> {
        Ok(Box::new(LocalCluster::open(dir)?))
    }

    fn service_status<'a>(&self, data_dir: Option<&'a Path>) -> Pending<'a, Option<LocalStatus>> {
        Box::pin(async move {
            let Some(status) = status::machine::read(data_dir).await? else { return Ok(None) };
            Ok(Some(LocalStatus {
                text: status.text(),
                json: skiff_json::to_string_pretty(&status)?,
                has_failed: !status.problems.is_empty(),
                health: status.health.0.ok(),
            }))
        })
    }

    fn preflight(&self, options: &HostOptions, report: &mut DoctorReport) -> anyhow::Result<String> {
        Ok(preflight::run(options, report))
    }

    fn bundle_sources(&self, data_dir: Option<&Path>, cluster_dir: PathBuf) -> Option<Box<dyn LocalSources>> {
        Some(Box::new(bundle::Sources { installed: service::find(data_dir), cluster_dir }))
    }

    fn node_disk(&self) -> Option<(PathBuf, DiskThreshold)> {
        Some((data_location::or_installed(None).join("agent"), disk_threshold(Default::default())))
    }

    fn push_built_image<'a>(
        &self,
        build_dir: &'a Path,
        name: &'a str,
        to: &'a Destination,
    ) -> Pending<'a, Option<Digest>> {
        Box::pin(crate::cluster_images::push_built(build_dir, name, to))
    }

    fn restore_data_dir<'a>(&self, request: DataDirRestore<'a>) -> Pending<'a, ()> {
        Box::pin(restore::data_dir::run(request))
    }
}

impl machine::LocalCluster for LocalCluster {
    fn status(&self) -> Pending<'_, LocalStatus> {
        Box::pin(async {
            let status = status::local::read(self).await?;
            Ok(LocalStatus {
                text: status.text(),
                json: skiff_json::to_string_pretty(&status)?,
                has_failed: status.failing_tasks.iter().any(|task| task.persistent),
                health: status.health.0.ok(),
            })
        })
    }

    fn restart(&self, name: &str) -> anyhow::Result<i32> {
        self.host.restart(name)
    }
}
