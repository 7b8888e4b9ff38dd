//! Copies env files, secrets, configs and bind-mounted files into Secrets and ConfigMaps.

use crate::fields::{Fields, scalar};
use crate::names::{dns_label, for_path};
use crate::output::{Context, Draft, External, push};
use crate::unconcealed::Running;
use crate::{env_files, unsupported};
use anyhow::{Context as _, bail, ensure};
use skiff_compose_proto::template::template;
use skiff_json::{Value, json};
use skiff_types::{base64, meta};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

/// The size limit of an object is 1 MiB, and binary content grows by a third in a request.
const BYTES_MAX: u64 = 1000 << 10;
/// A larger folder holds code or data, not configuration. This size also fits `kubectl apply`.
const FOLDER_BYTES_MAX: u64 = 180 << 10;
const FILES_MAX: usize = 500;

/// A file to mount, with its path below the mount point.
pub struct File {
    path: String,
    content: Vec<u8>,
    mode: u32,
}

pub fn convert(context: &mut Context<'_>, draft: &mut Draft) -> anyhow::Result<()> {
    env_files::convert(context, draft)?;
    for section in ["secrets", "configs"] {
        draft.fields.mappings(section)?.into_iter().try_for_each(|grant| grant_file(context, draft, section, grant))?;
    }
    Ok(())
}

/// Mounts an entry of a service's `secrets` or `configs`.
fn grant_file(context: &mut Context<'_>, draft: &mut Draft, section: &str, mut grant: Fields) -> anyhow::Result<()> {
    let source = grant.required("source")?;
    let mut is_secret = section == "secrets";
    let mut definition = context.definition(section, &source, &grant.path)?;
    let target =
        Path::new(if is_secret { "/run/secrets" } else { "/" }).join(grant.text("target")?.as_ref().unwrap_or(&source));

    // YAML has already read an unquoted 0440 as a number.
    let radix = if grant.rest.get("mode").is_some_and(Value::is_string) { 8 } else { 10 };
    let parse =
        |text: &str| u32::from_str_radix(text.trim_start_matches("0o"), radix).ok().filter(|mode| *mode <= 0o777);
    let mode = grant.parsed("mode", "a file mode such as 0440", parse)?;

    let own_name = definition.text("name")?;
    let external = definition.take("external").filter(|external| *external != false && *external != "false");
    let mut name = dns_label(&format!("{}-{}-{source}", draft.service.name, &section[..section.len() - 1]));
    let mut file = File { path: key(&source), content: Vec::new(), mode: 0o444 };
    let mut is_available = external.is_none();
    ensure_one_source(&definition, external.is_some())?;

    if let Some(external) = external {
        name = dns_label(&own_name.or_else(|| scalar(external.get("name")?)).unwrap_or_else(|| source.clone()));
        let kind = if is_secret { "Secret" } else { "ConfigMap" };
        let external = External { path: definition.path.clone(), kind, name: name.clone(), key: file.path.clone() };
        if context.settings.prints_manifests {
            context.warn(external.advice());
        }
        context.result.externals.insert(external);
    } else if let Some(content) = content(context, section, &source, &mut definition)? {
        is_secret |= content.is_sensitive;
        file.content = content.bytes;
        file.mode |= content.execute_bits;
    } else {
        is_available = false;
    }

    if is_secret && section == "configs" {
        is_secret = !stays_config_map(context, draft, &name);
    }
    // Under the same name, its earlier ConfigMap would count as mounted, and keep showing the value.
    if is_secret && section == "configs" {
        name = dns_label(&format!("{name}-stored"));
    }

    // The file belongs to root, so another owner can read it only if everyone in the container can.
    let has_owner = [grant.text("uid")?, grant.text("gid")?].iter().flatten().any(|id| id != "0");
    if has_owner {
        context.warn_of_key(format!(
            "{}: uid and gid are not supported, so all users of the container can read the file",
            grant.path
        ));
    }
    file.mode = mode.map_or(file.mode, |mode| if has_owner { mode | 0o444 } else { mode });

    let mount = Mount { name, target: target.to_string_lossy().into_owned(), is_secret, is_file: true, is_available };
    mount.add(context, draft, &[file]);
    unsupported::report(context, definition)?;
    unsupported::report(context, grant)
}

/// What a top-level secret or config holds.
#[derive(Default)]
pub struct Content {
    pub bytes: Vec<u8>,
    /// It has a stored value.
    is_sensitive: bool,
    execute_bits: u32,
}

/// Reads a secret or config that is not external. `None` if its file is missing, which is then noted once.
pub fn content(
    context: &mut Context<'_>,
    section: &str,
    source: &str,
    definition: &mut Fields,
) -> anyhow::Result<Option<Content>> {
    let variables = &context.project.variables;
    if let Some(variable) = definition.text("environment")? {
        let is_sensitive = variables.trace.borrow().sensitive.contains(&variable);
        let value = variables.values.get(&variable);
        let value = value.with_context(|| format!("{}: set the variable {variable}", definition.path))?;
        return Ok(Some(Content { bytes: value.clone().into(), is_sensitive, ..Content::default() }));
    }

    if let Some(content) = definition.take("content") {
        let is_sensitive =
            variables.trace.borrow().sensitive_usages().any(|usage| usage.path == [section, source, "content"]);
        let text = scalar(&content).with_context(|| format!("{} must be a string", definition.at("content")))?;
        return Ok(Some(Content { bytes: text.into(), is_sensitive, ..Content::default() }));
    }

    let is_secret = section == "secrets";
    let path = definition.required("file")?;
    if is_secret && let Some(stored) = context.project.stored.secrets.get(source) {
        if std::fs::read(&path).is_ok_and(|own| own != *stored) {
            context.warn(format!(
                "the stored secret {source} is used, which differs from {path}; `skiff compose env set --secret \
                 {source}` replaces it"
            ));
        }
        return Ok(Some(Content { bytes: stored.clone(), ..Content::default() }));
    }

    if !Path::new(&path).exists() {
        let advice = if is_secret { ", or run `skiff compose env import` on a machine that has it" } else { "" };
        let message = format!("{}: {path} does not exist; create it{advice}", definition.path);
        if !context.result.missing.contains(&message) {
            context.result.missing.push(message);
        }
        return Ok(None);
    }

    ensure!(!Path::new(&path).is_dir(), "{}: {path} is a folder; list it under `volumes`", definition.path);
    let found = read(Path::new(&path))?.unwrap_or_default().pop();
    let found = found.with_context(|| format!("{}: {path} is not a regular file below 1 MB", definition.path))?;
    Ok(Some(Content { bytes: found.content, execute_bits: found.mode & 0o111, ..Content::default() }))
}

pub fn ensure_one_source(definition: &Fields, is_external: bool) -> anyhow::Result<()> {
    let has = |key: &&str| definition.rest.get(*key).is_some_and(|value| *value != "");
    ensure!(!has(&"driver"), "{} is not supported; use `file` or `environment`", definition.at("driver"));

    let mut sources: Vec<_> = ["file", "environment", "content"].into_iter().filter(has).collect();
    sources.extend(is_external.then_some("external"));
    ensure!(sources.len() < 2, "{} has {}; keep one of them", definition.path, sources.join(" and "));
    Ok(())
}

/// Whether a config with a stored value [keeps the form](crate::unconcealed) in which it is mounted.
fn stays_config_map(context: &mut Context<'_>, draft: &Draft, name: &str) -> bool {
    let Some(running) = Running::find(context, draft) else { return false };
    let volumes = meta::list_at(template(running.workload), &["spec", "volumes"]);

    let is_mounted = volumes.iter().any(|volume| volume["name"] == name && volume["configMap"].is_object());
    if is_mounted {
        running.keep_visible(context);
    }
    is_mounted
}

/// Reads a file, or the files below a folder. `None` if they do not fit into one object, or one is not a regular file.
pub fn read(root: &Path) -> anyhow::Result<Option<Vec<File>>> {
    let mut files = Vec::new();
    let mut pending = vec![root.to_owned()];
    let mut bytes = 0;
    let mut entry_count = 0;

    while let Some(path) = pending.pop() {
        let reading = || format!("reading {}", path.display());
        // Files that a container wrote as another user are unreadable, and are data rather than configuration.
        let (metadata, entries) = match path
            .metadata()
            .and_then(|metadata| Ok((metadata.clone(), metadata.is_dir().then(|| path.read_dir()).transpose()?)))
        {
            Ok(found) => found,
            Err(_) if path != root => return Ok(None),
            Err(error) => bail!("{}: {error}", reading()),
        };

        bytes += if metadata.is_file() { metadata.len() } else { 0 };
        entry_count += 1;
        let bytes_max = if path == root { BYTES_MAX } else { FOLDER_BYTES_MAX };
        if bytes > bytes_max || entry_count > FILES_MAX {
            return Ok(None);
        }

        match entries {
            Some(entries) => pending.extend(entries.flatten().map(|entry| entry.path())),
            None if !metadata.is_file() => return Ok(None),
            None => {
                let below = path.strip_prefix(root)?.to_string_lossy();
                let name = if below.is_empty() {
                    key(&root.file_name().unwrap_or_default().to_string_lossy())
                } else {
                    below.into_owned()
                };
                let content = std::fs::read(&path).with_context(reading)?;
                files.push(File { path: name, content, mode: metadata.permissions().mode() & 0o777 });
            }
        }
    }

    files.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(Some(files))
}

/// Mounts a copy of `source`. `None` for `files` means that the file `source` does not exist.
pub fn bind(context: &Context<'_>, draft: &mut Draft, source: &Path, target: &str, files: Option<&[File]>) -> String {
    let absent = [File {
        path: key(&source.file_name().unwrap_or_default().to_string_lossy()),
        content: Vec::new(),
        mode: 0o644,
    }];
    let is_private =
        |file: &File| file.mode & 0o004 == 0 || [".env", ".key", ".pem"].iter().any(|end| file.path.ends_with(end));

    let name = for_path(&draft.service.name, target);
    let is_secret = files.unwrap_or(&absent).iter().any(is_private);
    let mount = Mount {
        name,
        target: target.into(),
        is_secret,
        is_file: files.is_none() || source.is_file(),
        is_available: files.is_some(),
    };
    mount.add(context, draft, files.unwrap_or(&absent));
    mount.name
}

/// A valid key of a ConfigMap or Secret for a path.
fn key(path: &str) -> String {
    let is_valid = |character: char| character.is_ascii_alphanumeric() || "-_.".contains(character);
    if path.chars().all(is_valid) && !path.starts_with("..") && path.len() < 200 {
        path.to_owned()
    } else {
        for_path("", path)
    }
}

struct Mount {
    name: String,
    target: String,
    is_secret: bool,
    is_file: bool,
    /// Whether the object is created here. Otherwise the pod waits for it.
    is_available: bool,
}

impl Mount {
    fn add(&self, context: &Context<'_>, draft: &mut Draft, files: &[File]) {
        let mut content = json!({});
        let mut items = Vec::new();
        for file in files {
            let (field, value) = match std::str::from_utf8(&file.content) {
                Ok(text) if !self.is_secret => ("data", text.to_owned()),
                _ => (if self.is_secret { "data" } else { "binaryData" }, base64::encode(&file.content)),
            };
            content[field][key(&file.path)] = value.into();
            // The copy belongs to root, and the user of the original may be the container's.
            let mode = if self.is_file && file.mode & 0o200 == 0 { file.mode } else { file.mode | 0o044 };
            items.push(json!({"key": key(&file.path), "path": file.path, "mode": mode}));
        }

        let name = &self.name;
        let (kind, volume) = if self.is_secret {
            ("Secret", json!({"name": name, "secret": {"secretName": name, "items": items}}))
        } else {
            ("ConfigMap", json!({"name": name, "configMap": {"name": name, "items": items}}))
        };
        let object = context.object(kind, name, Some(&draft.service.name), content);
        if self.is_available && !draft.service.objects.contains(&object) {
            draft.service.objects.push(object);
        }

        let mut mount = json!({"name": name, "mountPath": self.target, "readOnly": true});
        if let Some(file) = files.first().filter(|_| self.is_file) {
            mount["subPath"] = file.path.as_str().into();
        }
        push(&mut draft.pod["volumes"], volume);
        push(&mut draft.container["volumeMounts"], mount);
    }
}
