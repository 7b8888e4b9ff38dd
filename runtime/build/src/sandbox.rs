//! The pod of a build in the cluster, from which the worker and its steps take their network, limits and privileges.

use crate::error::{Error, Result};
use crate::prepare::HOST_FILES;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use serde::{Deserialize, Serialize};
use skiff_runtime::Security;
use skiff_runtime::cgroup::Cgroup;
use std::io;
use std::path::{Path, PathBuf};

#[derive(Serialize, Deserialize)]
pub struct Sandbox {
    pub pod_cgroup: Cgroup,
    pub network_namespace: PathBuf,
    /// The directory with the pod's `hosts` and `resolv.conf`.
    pub etc: PathBuf,
    pub security: Security,
    pub forbids_root: bool,
}

impl Sandbox {
    /// The cgroup of the worker and its steps.
    pub fn cgroup(&self) -> Cgroup {
        self.pod_cgroup.child("builder")
    }

    /// Moves this process, which must have one thread, into the pod.
    pub(crate) fn enter(&self) -> Result<()> {
        self.enter_network().map_err(Error::io("enter", &self.network_namespace))?;

        let cgroup = self.cgroup();
        let own = cgroup.child("worker");
        cgroup.create()?;
        cgroup.enable_controllers()?;
        own.create()?;
        Ok(own.enter()?)
    }

    /// The downloads of `ADD` then resolve names and meet NetworkPolicies as the pod does.
    fn enter_network(&self) -> io::Result<()> {
        setns(std::fs::File::open(&self.network_namespace)?, CloneFlags::CLONE_NEWNET)?;

        let none: Option<&str> = None;
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none)?;
        for path in HOST_FILES.map(Path::new).into_iter().filter(|path| path.exists()) {
            mount(Some(&self.etc.join(path.file_name().unwrap_or_default())), path, none, MsFlags::MS_BIND, none)?;
        }
        Ok(())
    }
}
