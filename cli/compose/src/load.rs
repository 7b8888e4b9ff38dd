//! Finds a project's files, and reads them into one document.

use crate::fields::{Fields, scalar};
use crate::merge::{absolute, long_form, make_absolute, merge, normalize};
use crate::names::dns_label;
use crate::tags::Tags;
use crate::variables::Variables;
use crate::variables::document::interpolate;
use crate::variables::stored::{Stored, is_setting};
use crate::variables::trace::{Lookup, Trace};
use crate::{false_spaces, jobs};
use anyhow::{Context as _, anyhow, bail, ensure};
use serde_yaml::TagPolicy;
use skiff_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

pub const DEFAULT_FILES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
/// The sections whose entries describe containers.
const SECTIONS: [&str; 2] = ["services", "jobs"];
/// Bounds chains of `extends` and `include`, which also ends cycles.
const DEPTH_MAX: usize = 16;

/// Where a project comes from. Empty fields take Compose's defaults.
#[derive(Clone, Debug, Default)]
pub struct Source {
    pub working_dir: PathBuf,
    pub files: Vec<PathBuf>,
    pub project_dir: Option<PathBuf>,
    pub env_files: Vec<PathBuf>,
    pub name: Option<String>,
    pub environment: BTreeMap<String, String>,
    pub stored: Stored,
}

/// A project's merged document, with its variables replaced.
#[derive(Clone, Debug)]
pub struct Project {
    /// Valid as a namespace and as a label value.
    pub name: String,
    pub dir: PathBuf,
    pub(crate) document: Value,
    pub(crate) variables: Variables,
    pub stored: Stored,
    /// The variables of `.env` that have another value in the cluster.
    pub(crate) overridden: Vec<String>,
    /// The non-empty variables of `--env-file`, if the project has stored ones.
    pub(crate) explicit: BTreeMap<String, String>,
    /// Whether `.env`, or a file in its place, applies.
    pub(crate) has_env_file: bool,
    /// A warning for each file with a job under a misspelled key, which the merged document no longer has.
    pub(crate) misplaced_jobs: Vec<String>,
    files: Vec<PathBuf>,
}

impl Project {
    /// Adds the invisible characters of its files to an error, and hides stored values.
    pub(crate) fn explain(&self, error: anyhow::Error) -> anyhow::Error {
        self.files.iter().fold(self.hide_stored(error), |error, file| false_spaces::blame(file, error))
    }

    /// Puts the references back where an error quotes a stored value, or a setting that contains one.
    fn hide_stored(&self, error: anyhow::Error) -> anyhow::Error {
        let original = format!("{error:#}");
        let mut message = original.clone();
        let trace = self.variables.trace.borrow();

        for usage in trace.sensitive_usages().filter(|usage| !usage.text.is_empty()) {
            if !original.contains(usage.key()) {
                continue;
            }

            message = message.replace(&format!("{:?}", usage.text), &format!("{:?}", usage.template));
            for (name, value) in usage.references.keys().filter_map(|name| self.stored.variables.get_key_value(name)) {
                message = message.replace(&format!("{value:?}"), &format!("\"${{{name}}}\""));
            }
        }
        if message == original { error } else { anyhow::Error::msg(message) }
    }

    /// The absolute paths of its Compose files, in the order in which they are merged.
    pub fn files(&self) -> &[PathBuf] {
        &self.files
    }

    /// The profiles of the flags, or else those of `COMPOSE_PROFILES`.
    pub fn active_profiles<'p>(&'p self, profiles: &'p [String]) -> Vec<&'p str> {
        match self.variables.values.get("COMPOSE_PROFILES") {
            Some(list) if profiles.is_empty() => list.split(',').map(str::trim).collect(),
            _ => profiles.iter().map(String::as_str).collect(),
        }
    }

    /// The services that have no profile, or an active one.
    pub fn enabled_services(&self, profiles: &[String]) -> Vec<String> {
        let active = self.active_profiles(profiles);

        let is_enabled = |service: &Value| {
            let service_profiles = &service["profiles"];
            let service_profiles: Vec<_> = service_profiles
                .as_array()
                .into_iter()
                .flatten()
                .chain([service_profiles])
                .filter_map(scalar)
                .collect();
            service_profiles.is_empty()
                || active.contains(&"*")
                || service_profiles.iter().any(|profile| active.contains(&profile.as_str()))
        };
        let services = self.document["services"].as_object().into_iter().flatten();
        services.filter(|(_, service)| is_enabled(service)).map(|(name, _)| name.clone()).collect()
    }

    /// The jobs that `run` completes before a job. Fails if one of them runs only on its schedule.
    pub fn jobs_before(&self, name: &str) -> anyhow::Result<Vec<String>> {
        let earlier = jobs::prerequisites(&self.document, name)?;
        for job in earlier.iter().map(String::as_str).chain([name]) {
            jobs::ensure_can_be_run(&self.document, job)?;
        }
        Ok(earlier)
    }

    /// The PVCs of the named volumes that an enabled service mounts, and that are not external.
    pub fn own_claims(&self, profiles: &[String]) -> Vec<String> {
        let services = self.enabled_services(profiles);
        let mounts: Vec<_> = services
            .iter()
            .filter_map(|name| self.document["services"][name]["volumes"].as_array())
            .flatten()
            .collect();

        let volumes = self.document["volumes"].as_object().into_iter().flatten();
        let volumes = volumes.filter(|(key, _)| mounts.iter().any(|mount| mount["source"] == key.as_str()));
        let named_volumes = volumes
            .filter(|(_, volume)| volume.get("external").is_none_or(|value| *value == false || *value == "false"));
        named_volumes.map(|(key, _)| self.claim_of(key)).collect()
    }

    /// The PVC of the named volume with this key.
    pub fn claim_of(&self, key: &str) -> String {
        let volume = &self.document["volumes"][key];
        let mut names = [&volume["name"], &volume["external"]["name"]].into_iter().filter_map(Value::as_str);
        dns_label(names.find(|name| !name.is_empty()).unwrap_or(key))
    }

    /// The enabled services that mount the PVC of a named volume. If there is none, any service or job that does.
    pub fn services_with_claim(&self, claim: &str, profiles: &[String]) -> Vec<String> {
        let services = &self.document["services"];
        let is_claim = |mount: &Value| {
            mount["type"] != "bind" && mount["source"].as_str().is_some_and(|key| self.claim_of(key) == claim)
        };
        let mounts_it =
            |name: &String| services[name]["volumes"].as_array().is_some_and(|all| all.iter().any(is_claim));

        let mut enabled = self.enabled_services(profiles);
        enabled.retain(|name| mounts_it(name) && !jobs::is_job(&services[name]));
        if enabled.is_empty() {
            enabled.extend(self.enabled_services(&["*".into()]).into_iter().find(mounts_it));
        }
        enabled
    }

    /// The path of each secret that comes from a file.
    pub fn secret_files(&self) -> BTreeMap<String, PathBuf> {
        let secrets = self.document["secrets"].as_object().into_iter().flatten();
        secrets.filter_map(|(name, secret)| Some((name.clone(), secret["file"].as_str()?.into()))).collect()
    }

    /// The merged document, as a Compose file that can be read again. Stored variables are not replaced in it.
    pub fn to_file(&self) -> Value {
        let mut document = self.document.clone();
        document["name"] = self.name.as_str().into();
        for (_, service) in members(&mut document, "services") {
            let mounts = service.get_mut("volumes").and_then(Value::as_array_mut).into_iter().flatten();
            for mount in mounts.filter_map(Value::as_object_mut) {
                mount.retain(|key, _| key != "relative");
            }
        }
        jobs::leave_services(&mut document);
        to_written_form(&mut document, "", &self.variables.trace.borrow());
        document
    }
}

/// Escapes dollar signs, and puts the references to stored variables back. `value` is that of `key`.
fn to_written_form(value: &mut Value, key: &str, trace: &Trace) {
    match value {
        Value::String(text) => {
            let usage = trace.sensitive_usages().find(|usage| usage.key() == key && usage.text == *text);
            *text = usage.map_or_else(|| text.replace('$', "$$"), |usage| usage.template.clone());
        }
        Value::Array(items) => items.iter_mut().for_each(|item| to_written_form(item, key, trace)),
        Value::Object(entries) => {
            for (key, value) in entries {
                to_written_form(value, key, trace);
            }
        }
        _ => {}
    }
}

impl Source {
    /// The project's name. It needs no file if it was given.
    pub fn name(&self) -> anyhow::Result<String> {
        let explicit_name = self.name.as_ref().or(self.environment.get("COMPOSE_PROJECT_NAME"));
        explicit_name
            .filter(|name| !name.is_empty())
            .map_or_else(|| Ok(self.locate()?.0.name), |name| Ok(dns_label(name)))
    }

    pub fn load(&self) -> anyhow::Result<Project> {
        let (mut project, files) = self.locate()?;
        self.add_stored(&mut project)?;
        project.document =
            read_all(&files, &project.dir, &project.variables, 0).map_err(|error| project.hide_stored(error))?;
        jobs::join_services(&mut project.document).map_err(|error| project.explain(error))?;
        Ok(project)
    }

    /// The folder for relative paths.
    pub fn dir(&self) -> anyhow::Result<PathBuf> {
        Ok(self.locate()?.0.dir)
    }

    /// The variables of env files, and the names that they refer to but nothing sets.
    pub fn read_env_files(&self, files: &[PathBuf]) -> anyhow::Result<(BTreeMap<String, String>, Vec<String>)> {
        let mut variables = Variables { values: self.environment.clone(), ..Default::default() };
        let mut found = BTreeMap::new();
        for file in files {
            found.extend(variables.read_file(&self.working_dir.join(file), false)?);
            variables.values.extend(found.clone());
        }
        Ok((found, variables.unset.take().into_iter().collect()))
    }

    /// The environment and `--env-file` take precedence over the stored variables. `.env` does not, because a
    /// developer's own would replace the values of production. After an import, it adds none either.
    fn add_stored(&self, project: &mut Project) -> anyhow::Result<()> {
        let local = &project.variables.values;
        let mut trace = Trace {
            sources: self.environment.keys().map(|name| (name.clone(), Lookup::Shell)).collect(),
            ..Trace::default()
        };
        let mut values = if self.env_files.is_empty() { self.environment.clone() } else { local.clone() };

        for (name, value) in &self.stored.variables {
            trace.sensitive.insert(name.clone());
            // A CI system turns a secret that it lacks into an empty variable.
            if values.get(name).is_some_and(|own| !own.is_empty()) {
                if self.environment.get(name).is_some_and(|own| own != value) {
                    trace.shadowed.insert(name.clone());
                }
                continue;
            }

            values.insert(name.clone(), value.clone());
            trace.sources.insert(name.clone(), Lookup::Cluster);
            if local.get(name) != Some(value) {
                trace.unconfirmed.insert(name.clone());
                project.overridden.extend(local.contains_key(name).then(|| name.clone()));
            }
        }
        values.extend(local.get_key_value("COMPOSE_PROJECT_NAME").map(|(key, name)| (key.clone(), name.clone())));

        project.variables.trace.replace(trace);
        if self.stored.variables.is_empty() {
            return Ok(());
        }

        project.explicit = self.read_env_files(&self.env_files)?.0;
        project.explicit.retain(|_, value| !value.is_empty());
        if self.stored.is_imported {
            project.variables.replaced_file = Some(project.dir.join(".env"));
            project.has_env_file = !self.env_files.is_empty();
        }

        project.variables.values = values;
        if self.env_files.is_empty() {
            // Its lines may refer to stored variables.
            project.variables.unset.take();
            project.variables = with_env_files(&project.variables, &[], &project.dir)?;
        }
        Ok(())
    }

    /// The project without its document, and its files.
    fn locate(&self) -> anyhow::Result<(Project, Vec<PathBuf>)> {
        let env_files: Vec<_> = self.env_files.iter().map(|file| self.working_dir.join(file)).collect();
        let environment = Variables { values: self.environment.clone(), ..Default::default() };
        let project_dir = self.project_dir.as_ref().map(|dir| absolute(&self.working_dir, &dir.to_string_lossy()));

        let mut files = self.files.clone();
        if files.is_empty() {
            let variables = with_env_files(&environment, &env_files, &self.working_dir)?;
            let listed = variables.values.get("COMPOSE_FILE").filter(|list| !list.is_empty());
            files = listed.map_or_else(
                || find(project_dir.as_ref().unwrap_or(&self.working_dir)),
                |list| Ok(std::env::split_paths(list).collect()),
            )?;
        }
        let files: Vec<_> = files.iter().map(|file| absolute(&self.working_dir, &file.to_string_lossy())).collect();

        let dir = project_dir.unwrap_or_else(|| files[0].parent().unwrap_or(&self.working_dir).to_owned());
        let mut variables = with_env_files(&environment, &env_files, &dir)?;

        let has_env_file = !env_files.is_empty() || dir.join(".env").is_file();

        let mut name = dir.file_name().map_or("default".into(), |name| name.to_string_lossy().into_owned());
        let mut misplaced_jobs = Vec::new();
        for file in &files {
            let (document, _) = parse(file)?;
            misplaced_jobs.extend(jobs::misplaced_warning(&document));

            if let Some(declared_name) = scalar(&document["name"]) {
                name = variables.interpolate(&declared_name).with_context(|| format!("{}: name", file.display()))?;
            }
        }
        let explicit_name = self.name.as_ref().or(variables.values.get("COMPOSE_PROJECT_NAME"));
        let name = explicit_name.filter(|name| !name.is_empty()).cloned().unwrap_or(name);
        variables.values.insert("COMPOSE_PROJECT_NAME".into(), name.clone());

        Ok((
            Project {
                name: dns_label(&name),
                dir,
                document: Value::Null,
                variables,
                stored: self.stored.clone(),
                overridden: Vec::new(),
                explicit: BTreeMap::new(),
                has_env_file,
                misplaced_jobs,
                files: files.clone(),
            },
            files,
        ))
    }
}

/// The default file in `start` or the nearest folder above it, and its override file.
fn find(start: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let first = |dir: &Path, infix| {
        DEFAULT_FILES.iter().map(|name| dir.join(name.replace('.', infix))).find(|file| file.is_file())
    };
    let found = start.ancestors().find_map(|dir| Some([Some(first(dir, ".")?), first(dir, ".override.")]));
    let found = found.with_context(|| format!("no compose.yaml in {} or above it; pass -f FILE", start.display()))?;
    Ok(found.into_iter().flatten().collect())
}

/// Adds the variables of `files`, or of `.env` in `dir`, that `outer` does not set.
fn with_env_files(outer: &Variables, files: &[PathBuf], dir: &Path) -> anyhow::Result<Variables> {
    let default = Some(dir.join(".env")).filter(|file| files.is_empty() && file.is_file());
    let mut variables = outer.clone();
    for file in files.iter().chain(&default) {
        let found = variables.read_file(file, false)?;
        for (name, value) in found.into_iter().filter(|(name, _)| !outer.values.contains_key(name)) {
            if outer.replaced_file.as_ref() == Some(file) && !is_setting(&name) {
                variables.trace.borrow_mut().ignored.insert(name);
            } else {
                variables.values.insert(name, value);
            }
        }
    }
    Ok(variables)
}

fn parse(file: &Path) -> anyhow::Result<(Value, Tags)> {
    let text = skiff_base::text::read(file).with_context(|| format!("reading {}", file.display()))?;
    parse_text(file, &text).map_err(|error| false_spaces::blame(file, error))
}

fn parse_text(file: &Path, text: &str) -> anyhow::Result<(Value, Tags)> {
    let has_tags = text.contains("!reset") || text.contains("!override");
    let tag_policy = if has_tags { TagPolicy::Accept } else { TagPolicy::RejectUnsupported };
    // Large projects use a few anchors many times. The other limits still bound the expansion.
    let options = || {
        serde_yaml::options! {
            legacy_octal_numbers: true, strict_booleans: true, tag_policy: tag_policy, with_snippet: false,
            budget: serde_yaml::budget! { enforce_alias_anchor_ratio: false }
        }
    };
    let explain = |error: serde_yaml::Error| {
        anyhow!("{}: {}", file.display(), error.render_with_formatter(&serde_yaml::UserMessageFormatter))
    };

    let mut document: Value = serde_yaml::from_str_with_options(text, options()).map_err(explain)?;
    if document.is_null() {
        return Ok((json!({}), Tags::default()));
    }
    ensure!(document.is_object(), "{} is not a Compose file with `services:`", file.display());

    let mut tags =
        if has_tags { serde_yaml::from_str_with_options(text, options()).map_err(explain)? } else { Tags::default() };
    jobs::leave_extension(&mut document, &mut tags).with_context(|| file.display().to_string())?;
    tags.remove_reset(&mut document);
    tags.mark_steps(&mut document);
    Ok((document, tags))
}

fn members<'d>(document: &'d mut Value, key: &str) -> impl Iterator<Item = (&'d String, &'d mut Value)> {
    document.get_mut(key).and_then(Value::as_object_mut).into_iter().flatten()
}

/// Reads one file without following its references.
fn read(file: &Path, dir: &Path, variables: &Variables) -> anyhow::Result<(Value, Tags)> {
    let (mut document, tags) = parse(file)?;
    let mut prepare = || {
        interpolate(&mut document, &[], variables)?;
        for section in SECTIONS {
            for (name, service) in members(&mut document, section) {
                let service = service.as_object_mut().with_context(|| format!("{section}.{name} is not a mapping"))?;
                normalize(service, dir).map_err(|error| anyhow!("{section}.{name}.{error:#}"))?;
            }
        }
        for key in ["secrets", "configs"] {
            for (_, definition) in members(&mut document, key) {
                make_absolute(dir, definition.get_mut("file"));
            }
        }
        anyhow::Ok(())
    };

    prepare().with_context(|| file.display().to_string()).map_err(|error| false_spaces::blame(file, error))?;
    Ok((document, tags))
}

fn read_all(files: &[PathBuf], dir: &Path, variables: &Variables, depth: usize) -> anyhow::Result<Value> {
    ensure!(depth < DEPTH_MAX, "the files in `include` form a cycle");
    let mut merged = json!({});
    for file in files {
        let written = read(file, dir, variables)?;
        let mut document = written.0.clone();
        for section in SECTIONS {
            for (name, service) in members(&mut document, section) {
                let resolved = resolve_extends(&written, section, name, dir, variables, 0);
                *service = resolved.map_err(|error| false_spaces::blame(file, error))?;
            }
        }

        let mut document = Fields::new(String::new(), document)?;
        for mut include in document.list("include") {
            long_form(&mut include, "path").context("include")?;
            merge("", &mut merged, load_include(Fields::new("include".into(), include)?, dir, variables, depth)?);
        }
        written.1.remove_replaced(&mut merged, &[]);
        merge("", &mut merged, document.rest.into());
    }
    Ok(merged)
}

fn load_include(mut include: Fields, dir: &Path, outer: &Variables, depth: usize) -> anyhow::Result<Value> {
    let mut paths = |key| anyhow::Ok(include.texts(key)?.iter().map(|path| absolute(dir, path)).collect::<Vec<_>>());
    let files = paths("path")?;
    let env_files = paths("env_file")?;
    let own_dir = paths("project_directory")?.pop();
    let dir = own_dir.or_else(|| Some(files.first()?.parent()?.to_owned())).context("include.path is missing")?;
    let variables = with_env_files(outer, &env_files, &dir)?;
    let document = read_all(&files, &dir, &variables, depth + 1)?;
    outer.unset.borrow_mut().extend(variables.unset.take());
    Ok(document)
}

/// A service or job of `document`, merged into those that it extends.
fn resolve_extends(
    document: &(Value, Tags),
    section: &str,
    name: &str,
    dir: &Path,
    variables: &Variables,
    depth: usize,
) -> anyhow::Result<Value> {
    ensure!(depth < DEPTH_MAX, "{section}.{name}.extends forms a cycle");
    let Some(mut service): Option<Map> = document.0[section][name].as_object().cloned() else {
        let is_job = document.0["jobs"][name].is_object();
        ensure!(!is_job, "a service cannot extend the job {name}; let the job extend the service");
        bail!("`extends` names {name}, which its file does not define")
    };
    let Some(mut extends) = service.shift_remove("extends") else { return Ok(service.into()) };

    let path = format!("{section}.{name}.extends");
    long_form(&mut extends, "service").context(path.clone())?;
    let mut extends = Fields::new(path, extends)?;
    let parent = extends.required("service")?;

    let file = extends.text("file")?.map(|file| absolute(dir, &file));
    let other = file.as_ref().map(|file| read(file, file.parent().unwrap_or(dir), variables)).transpose()?;
    let parent_dir = file.as_deref().and_then(Path::parent).unwrap_or(dir);
    let parent_document = other.as_ref().unwrap_or(document);
    // Anchors do not cross files, so this is how a job in an override file shares a service's settings.
    let parent_section = if parent_document.0[section][&parent].is_object() { section } else { "services" };
    let mut base = resolve_extends(parent_document, parent_section, &parent, parent_dir, variables, depth + 1)?;
    if parent_section != section {
        jobs::drop_serving_keys(&mut base);
    }

    document.1.remove_replaced(&mut base, &[section, name]);
    merge("", &mut base, service.into());
    Ok(base)
}
