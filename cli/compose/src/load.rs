//! Finds a project's files, and reads them into one document.

use crate::fields::{Fields, scalar};
use crate::merge::{absolute, long_form, make_absolute, merge, normalize};
use crate::names::dns_label;
use crate::variables::Variables;
use anyhow::{Context as _, anyhow, bail, ensure};
use skiff_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

const DEFAULT_FILES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
/// Bounds chains of `extends` and `include`, which also ends cycles.
const DEPTH_MAX: usize = 16;

/// Where a project comes from. Empty fields take Compose's defaults.
#[derive(Clone, Debug, Default)]
pub struct Source {
    pub working_dir: PathBuf,
    pub files: Vec<PathBuf>,
    pub env_files: Vec<PathBuf>,
    pub name: Option<String>,
    pub environment: BTreeMap<String, String>,
}

/// A project's merged document, with its variables replaced.
#[derive(Debug)]
pub struct Project {
    /// Valid as a namespace and as a label value.
    pub name: String,
    pub dir: PathBuf,
    pub(crate) document: Value,
    pub(crate) variables: Variables,
}

impl Source {
    /// The project's name. It needs no file if it was given.
    pub fn name(&self) -> anyhow::Result<String> {
        let given = self.name.as_ref().or(self.environment.get("COMPOSE_PROJECT_NAME"));
        given.filter(|name| !name.is_empty()).map_or_else(|| Ok(self.locate()?.0.name), |name| Ok(dns_label(name)))
    }

    pub fn load(&self) -> anyhow::Result<Project> {
        let (mut project, files) = self.locate()?;
        project.document = read_all(&files, &project.dir, &project.variables, 0)?;
        Ok(project)
    }

    /// The project without its document, and its files.
    fn locate(&self) -> anyhow::Result<(Project, Vec<PathBuf>)> {
        let env_files: Vec<_> = self.env_files.iter().map(|file| self.working_dir.join(file)).collect();
        let environment = Variables { values: self.environment.clone(), ..Default::default() };
        let mut files = self.files.clone();
        if files.is_empty() {
            let variables = with_env_files(&environment, &env_files, &self.working_dir)?;
            let listed = variables.values.get("COMPOSE_FILE").filter(|list| !list.is_empty());
            files = listed.map_or_else(|| find(&self.working_dir), |list| Ok(std::env::split_paths(list).collect()))?;
        }
        let files: Vec<_> = files.iter().map(|file| absolute(&self.working_dir, &file.to_string_lossy())).collect();
        let dir = files[0].parent().unwrap_or(&self.working_dir).to_owned();
        let mut variables = with_env_files(&environment, &env_files, &dir)?;
        let mut name = dir.file_name().map_or("default".into(), |name| name.to_string_lossy().into_owned());
        for file in &files {
            if let Some(own) = scalar(&parse(file)?["name"]) {
                name = variables.interpolate(&own).with_context(|| format!("{}: name", file.display()))?;
            }
        }
        let given = self.name.as_ref().or(variables.values.get("COMPOSE_PROJECT_NAME"));
        let name = given.filter(|name| !name.is_empty()).cloned().unwrap_or(name);
        variables.values.insert("COMPOSE_PROJECT_NAME".into(), name.clone());
        Ok((Project { name: dns_label(&name), dir, document: Value::Null, variables }, files))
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
        variables.values.extend(found.into_iter().filter(|(name, _)| !outer.values.contains_key(name)));
    }
    Ok(variables)
}

fn parse(file: &Path) -> anyhow::Result<Value> {
    let text = skiff_runtime::text::read(file).with_context(|| format!("reading {}", file.display()))?;
    // Ignoring the tags !reset and !override would keep the ports that they remove.
    let options = serde_yaml::options! {
        legacy_octal_numbers: true, strict_booleans: true, reject_unsupported_tags: true, with_snippet: false
    };
    let document: Value = serde_yaml::from_str_with_options(&text, options).map_err(|error| {
        anyhow!("{}: {}", file.display(), error.render_with_formatter(&serde_yaml::UserMessageFormatter))
    })?;
    ensure!(document.is_object() || document.is_null(), "{} is not a Compose file with `services:`", file.display());
    Ok(if document.is_null() { json!({}) } else { document })
}

fn interpolate(value: &mut Value, path: &str, variables: &Variables) -> anyhow::Result<()> {
    match value {
        Value::String(text) => *text = variables.interpolate(text).with_context(|| path[1..].to_owned())?,
        Value::Array(items) => items.iter_mut().try_for_each(|item| interpolate(item, path, variables))?,
        Value::Object(entries) => {
            for (key, value) in entries {
                interpolate(value, &format!("{path}.{key}"), variables)?;
            }
        }
        _ => {}
    }
    Ok(())
}

fn members<'d>(document: &'d mut Value, key: &str) -> impl Iterator<Item = (&'d String, &'d mut Value)> {
    document.get_mut(key).and_then(Value::as_object_mut).into_iter().flatten()
}

/// Reads one file without following its references.
fn read(file: &Path, dir: &Path, variables: &Variables) -> anyhow::Result<Value> {
    let mut document = parse(file)?;
    let mut prepare = || {
        interpolate(&mut document, "", variables)?;
        for (name, service) in members(&mut document, "services") {
            let service = service.as_object_mut().with_context(|| format!("services.{name} is not a mapping"))?;
            normalize(service, dir).map_err(|error| anyhow!("services.{name}.{error:#}"))?;
        }
        for key in ["secrets", "configs"] {
            members(&mut document, key).for_each(|(_, one)| make_absolute(dir, one.get_mut("file")));
        }
        anyhow::Ok(())
    };
    prepare().with_context(|| file.display().to_string())?;
    Ok(document)
}

fn read_all(files: &[PathBuf], dir: &Path, variables: &Variables, depth: usize) -> anyhow::Result<Value> {
    ensure!(depth < DEPTH_MAX, "the files in `include` form a cycle");
    let mut merged = json!({});
    for file in files {
        let written = read(file, dir, variables)?;
        let mut document = written.clone();
        for (name, service) in members(&mut document, "services") {
            *service = extended(&written, name, dir, variables, 0)?;
        }
        let mut document = Fields::new(String::new(), document)?;
        for mut include in document.list("include") {
            long_form(&mut include, "path").context("include")?;
            merge("", &mut merged, included(Fields::new("include".into(), include)?, dir, variables, depth)?);
        }
        merge("", &mut merged, document.rest.into());
    }
    Ok(merged)
}

fn included(mut include: Fields, dir: &Path, outer: &Variables, depth: usize) -> anyhow::Result<Value> {
    let mut paths = |key| anyhow::Ok(include.texts(key)?.iter().map(|path| absolute(dir, path)).collect::<Vec<_>>());
    let (files, env_files, own_dir) = (paths("path")?, paths("env_file")?, paths("project_directory")?.pop());
    let dir = own_dir.or_else(|| Some(files.first()?.parent()?.to_owned())).context("include.path is missing")?;
    let variables = with_env_files(outer, &env_files, &dir)?;
    let document = read_all(&files, &dir, &variables, depth + 1)?;
    outer.unset.borrow_mut().extend(variables.unset.take());
    Ok(document)
}

/// A service of `document`, merged into those that it extends.
fn extended(document: &Value, name: &str, dir: &Path, variables: &Variables, depth: usize) -> anyhow::Result<Value> {
    ensure!(depth < DEPTH_MAX, "services.{name}.extends forms a cycle");
    let Some(mut service): Option<Map> = document["services"][name].as_object().cloned() else {
        bail!("`extends` names the service {name}, which its file does not define")
    };
    let Some(mut extends) = service.shift_remove("extends") else { return Ok(service.into()) };
    let path = format!("services.{name}.extends");
    long_form(&mut extends, "service").context(path.clone())?;
    let mut extends = Fields::new(path, extends)?;
    let parent = extends.required("service")?;
    let mut base = match extends.text("file")?.map(|file| absolute(dir, &file)) {
        None => extended(document, &parent, dir, variables, depth + 1)?,
        Some(file) => {
            let dir = file.parent().unwrap_or(dir);
            extended(&read(&file, dir, variables)?, &parent, dir, variables, depth + 1)?
        }
    };
    merge("", &mut base, service.into());
    Ok(base)
}
