//! The flags that select a project and its cluster, and those of the conversion.

use super::containers::specs;
use super::objects::{Objects, WORKLOADS, template};
use super::survey::Survey;
use super::{author, lineage};
use skiff_base::escape::Escape as _;
use skiff_client::Api;
use skiff_compose::{Conversion, Origin, Project, Record, Settings, Source, dns_label};
use skiff_operations::connection::KubeconfigArgs;
use std::path::PathBuf;

const VOLUME_SIZE: &str = "10Gi";

#[derive(clap::Args, Debug)]
pub struct ProjectArgs {
    /// Compose file; repeat it to merge files [default: compose.yaml, and compose.override.yaml]
    #[arg(short, long)]
    file: Vec<PathBuf>,
    /// Folder for relative paths [default: that of the first file]
    #[arg(long, value_name = "DIR")]
    project_directory: Option<PathBuf>,
    /// Project name [default: `name` in the file, or the name of its folder]
    #[arg(short, long, global = true, value_name = "NAME")]
    project_name: Option<String>,
    /// File with variables for interpolation; repeatable [default: .env]
    #[arg(long, global = true, value_name = "FILE")]
    env_file: Vec<PathBuf>,
    /// Also select the services of this profile; repeatable
    #[arg(long, global = true)]
    pub profile: Vec<String>,
    /// Namespace [default: the project name]
    #[arg(short, long, global = true)]
    pub namespace: Option<String>,
    /// Use the deployed project of this name, although it came from an unrelated folder
    #[arg(long, global = true)]
    take_over: bool,
    #[command(flatten)]
    pub cluster: KubeconfigArgs,
}

#[derive(clap::Args, Debug)]
pub struct ConvertArgs {
    /// Only these services and their dependencies
    pub services: Vec<String>,
    /// Node that has the paths of new bind mounts and devices [default: this machine, if it is a node]
    #[arg(long)]
    node: Option<String>,
    /// Size of each new volume
    #[arg(long, default_value = VOLUME_SIZE, value_name = "SIZE")]
    volume_size: String,
    /// StorageClass of the project's volumes, such as replicated [default: as before, or the cluster's]
    #[arg(long, value_name = "CLASS")]
    storage_class: Option<String>,
    /// Turn the routers in Traefik's labels into Ingresses [default: as before, or false]
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub traefik: Option<bool>,
}

impl ConvertArgs {
    /// The defaults, for these services.
    pub fn of(services: Vec<String>) -> ConvertArgs {
        ConvertArgs { services, node: None, volume_size: VOLUME_SIZE.into(), storage_class: None, traefik: None }
    }
}

impl ProjectArgs {
    fn source(&self) -> anyhow::Result<Source> {
        let text = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        };

        let is_port = self.project_name.as_ref().is_some_and(|name| name.contains(':'));
        anyhow::ensure!(!is_port, "-p is the project's name; for a port, use `run --publish`");

        Ok(Source {
            working_dir: std::env::current_dir()?,
            files: self.file.clone(),
            project_dir: self.project_directory.clone(),
            env_files: self.env_file.clone(),
            name: self.project_name.clone(),
            environment: std::env::vars_os().filter_map(text).collect(),
        })
    }

    pub fn connect(&self) -> anyhow::Result<Objects> {
        self.connect_to(self.source()?.name()?)
    }

    /// Lets `-n COPY` select a restored project by its original's name too.
    pub async fn follow_rename(&mut self) -> anyhow::Result<()> {
        let Some(namespace) = &self.namespace else { return Ok(()) };
        let objects = self.connect()?;

        let lineage = lineage::of_namespace(&objects.api, namespace).await?;
        if lineage.and_then(|lineage| lineage.renamed_project) == Some(objects.project) {
            self.project_name = Some(namespace.clone());
        }
        Ok(())
    }

    pub fn connect_to(&self, project: String) -> anyhow::Result<Objects> {
        let mut api = Api::load(&self.cluster.source())?;
        api.namespace = self.namespace.clone().unwrap_or_else(|| project.clone());
        Ok(Objects::new(api, project))
    }

    pub fn load(&self) -> anyhow::Result<Project> {
        self.source()?.load()
    }

    /// Fails if the project in the cluster only has the same name as the one in `origin`.
    pub fn ensure_same_origin(&self, objects: &Objects, survey: &Survey, origin: &Origin) -> anyhow::Result<()> {
        let Some(deployed) = survey.stored.record.origin() else { return Ok(()) };
        let resolved = deployed.dir.canonicalize().ok();
        let is_linked = resolved.is_some() && resolved == origin.dir.canonicalize().ok();
        let is_other_project = !is_linked && origin.is_other_project_than(&deployed, resolved.is_some());

        let machine = if deployed.host.is_empty() { String::new() } else { format!(" on {}", deployed.host) };
        let place = format!("{}{machine}", deployed.dir.display());
        anyhow::ensure!(
            !is_other_project || self.take_over || !survey.is_in_use(objects),
            "the project {} was deployed from {}, and {} seems to be another project with the same name\nnothing was \
             changed; give this one its own name with -p or `name:`, or pass --take-over to use the same services and data",
            objects.project,
            place.one_line(),
            origin.dir.display()
        );
        Ok(())
    }

    /// The same check for a command that also works without a readable file.
    pub async fn ensure_is_deployed_project(&self, objects: &Objects, survey: &Survey) -> anyhow::Result<()> {
        match self.load() {
            Ok(project) => self.ensure_same_origin(objects, survey, &author::origin(&project.dir).await),
            Err(_) => Ok(()),
        }
    }

    /// The settings of the flags alone.
    pub fn settings(&self, project: &Project, args: &ConvertArgs) -> Settings {
        Settings {
            namespace: self.namespace.clone().unwrap_or_else(|| project.name.clone()),
            services: args.services.clone(),
            profiles: self.profile.clone(),
            node: args.node.clone(),
            volume_size: args.volume_size.clone(),
            record: Record {
                storage_class: args.storage_class.clone(),
                has_ingresses: args.traefik == Some(true),
                ..Record::default()
            },
            ..Settings::default()
        }
    }

    /// Converts the project without a cluster.
    pub fn convert(&self, args: &ConvertArgs) -> anyhow::Result<Conversion> {
        let project = self.load()?;
        skiff_compose::convert(&project, &self.settings(&project, args))
    }

    /// Connects, and fails for a service that is neither deployed nor in the file.
    pub async fn connect_for(&self, services: &[String]) -> anyhow::Result<Objects> {
        let objects = self.connect()?;
        let workloads = if services.is_empty() { Vec::new() } else { objects.list(&WORKLOADS).await? };
        for name in services {
            let is_deployed =
                workloads.iter().map(template).flat_map(specs).any(|spec| spec["name"] == dns_label(name).as_str());
            let is_defined = || self.load().is_ok_and(|project| project.enabled_services(&["*".into()]).contains(name));
            anyhow::ensure!(is_deployed || is_defined(), "the project {} has no service {name}", objects.project);
        }
        Ok(objects)
    }
}
