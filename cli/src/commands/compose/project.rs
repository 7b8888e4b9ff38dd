//! The flags that select a project and its cluster, and those of the conversion.

use super::objects::Objects;
use crate::commands::shared::KubeconfigArgs;
use skiff_client::Api;
use skiff_compose::{Conversion, Settings, Source};
use std::path::PathBuf;

#[derive(clap::Args, Debug)]
pub struct ProjectArgs {
    /// Compose file; repeat it to merge files [default: compose.yaml, and compose.override.yaml]
    #[arg(short, long)]
    file: Vec<PathBuf>,
    /// Project name [default: `name` in the file, or the name of its folder]
    #[arg(short, long, global = true, value_name = "NAME")]
    project_name: Option<String>,
    /// File with variables for interpolation; repeatable [default: .env]
    #[arg(long, global = true, value_name = "FILE")]
    env_file: Vec<PathBuf>,
    /// Also select the services of this profile; repeatable
    #[arg(long, global = true)]
    profile: Vec<String>,
    /// Namespace [default: the project name]
    #[arg(short, long, global = true)]
    namespace: Option<String>,
    #[command(flatten)]
    pub cluster: KubeconfigArgs,
}

#[derive(clap::Args, Debug)]
pub struct ConvertArgs {
    /// Only these services and their dependencies
    pub services: Vec<String>,
    /// Node that has the paths of writable bind mounts, and runs the services that use them
    #[arg(long)]
    node: Option<String>,
    /// Size of each new volume
    #[arg(long, default_value = "10Gi", value_name = "SIZE")]
    volume_size: String,
}

impl ProjectArgs {
    fn source(&self) -> anyhow::Result<Source> {
        let text = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        };
        Ok(Source {
            working_dir: std::env::current_dir()?,
            files: self.file.clone(),
            env_files: self.env_file.clone(),
            name: self.project_name.clone(),
            environment: std::env::vars_os().filter_map(text).collect(),
        })
    }

    pub fn connect(&self) -> anyhow::Result<Objects> {
        let (project, mut api) = (self.source()?.name()?, Api::load(&self.cluster.source())?);
        api.namespace = self.namespace.clone().unwrap_or_else(|| project.clone());
        Ok(Objects { api, project })
    }

    /// Converts the project and prints its warnings. `own_node` is this machine's node, if it is one.
    pub fn convert(&self, args: &ConvertArgs, own_node: Option<String>) -> anyhow::Result<Conversion> {
        let project = self.source()?.load()?;
        let settings = Settings {
            namespace: self.namespace.clone().unwrap_or_else(|| project.name.clone()),
            services: args.services.clone(),
            profiles: self.profile.clone(),
            node: args.node.clone(),
            own_node,
            volume_size: args.volume_size.clone(),
        };
        let conversion = skiff_compose::convert(&project, &settings)?;
        conversion.warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
        Ok(conversion)
    }
}
