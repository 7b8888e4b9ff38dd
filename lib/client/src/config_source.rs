//! Chooses the kubeconfig files that a command reads.

use crate::kubeconfig::files::{self, ConfigFile};
use std::path::{Path, PathBuf};

/// Default directory of the cluster that `skiff up` starts.
pub const LOCAL_CLUSTER_DIR: &str = "/var/lib/skiff/local";

/// The context of that cluster in a user's kubeconfig.
pub const LOCAL_CONTEXT: &str = "skiff-local";

/// The kubeconfig and context to load.
#[derive(Clone, Debug, Default)]
pub struct ConfigSource {
    /// Defaults to the files in `KUBECONFIG`, or else to the kubeconfig of the local cluster, this host's server or the
    /// user, in that order.
    pub file: Option<PathBuf>,
    /// Used if none of those exists.
    pub fallback: Option<PathBuf>,
    /// Defaults to the current context.
    pub context: Option<String>,
    /// Fail instead of running an exec plugin, which may prompt for a login.
    pub no_plugins: bool,
    /// Connect as a user's command does: through `HTTPS_PROXY`, and to another server if the kubeconfig's does not
    /// respond.
    pub failover: bool,
}

impl ConfigSource {
    pub(crate) fn files(&self) -> anyhow::Result<Vec<ConfigFile>> {
        if let Some(file) = &self.file {
            return Ok(vec![ConfigFile::read(file)?]);
        }
        if let Some(list) = std::env::var_os("KUBECONFIG").filter(|list| !list.is_empty()) {
            return files::read_list(&list);
        }
        let has_context = |path: &Path| {
            let has_context = |name: &String| ConfigFile::read(path).is_ok_and(|file| file.has_context(name));
            self.context.as_ref().is_none_or(has_context)
        };
        let local_paths =
            [Path::new(LOCAL_CLUSTER_DIR).join("kubeconfig"), "/var/lib/skiff/server/admin.kubeconfig".into()];
        let user_config = PathBuf::from(std::env::var_os("HOME").unwrap_or_default()).join(".kube/config");

        // A path that only root can access is chosen if the user has no kubeconfig, so that the error names it.
        let inaccessible =
            local_paths.iter().rfind(|path| path.try_exists().is_err() && !user_config.exists()).cloned();
        let mut local_paths = local_paths.into_iter().filter(|path| path.exists());
        // Any other context may refer to a different cluster from the one that the user has just started.
        let is_merged =
            || ConfigFile::read(&user_config).is_ok_and(|file| file.current_context() == Some(LOCAL_CONTEXT));
        let is_replaced = |path: &Path| std::fs::File::open(path).is_err() && is_merged();
        let path = local_paths.find(|path| !user_config.exists() || (has_context(path) && !is_replaced(path)));
        let fallback = self.fallback.clone().filter(|path| path.exists() && !user_config.exists());
        Ok(vec![ConfigFile::read(&path.or(fallback).or(inaccessible).unwrap_or(user_config))?])
    }
}
