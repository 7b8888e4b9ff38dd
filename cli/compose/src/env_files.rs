//! Copies a service's env files into a Secret. The stored variables count as lines of the project's `.env`.

use crate::names::dns_label;
use crate::output::{Context, Draft};
use crate::{copies, unsupported};
use skiff_json::{Map, json};
use skiff_types::base64;
use std::path::Path;

pub fn convert(context: &mut Context<'_>, draft: &mut Draft) -> anyhow::Result<()> {
    let project = context.project;
    let name = dns_label(&format!("{}-env", draft.service.name));
    let mut data = Map::new();
    let mut is_complete = true;
    let mut lacks_file = false;
    let mut variables = project.variables.clone();
    variables.trace.borrow_mut().pending.clear();

    for mut file in draft.fields.mappings("env_file")? {
        let path = file.required("path")?;
        let is_required = file.flag("required")? != Some(false);
        let is_raw = file.parsed("format", "raw", |text| (text == "raw").then_some(()))?.is_some();
        let exists = Path::new(&path).exists();

        let mut entries = if exists { variables.read_file(Path::new(&path), is_raw)? } else { Vec::new() };
        if Path::new(&path) == project.dir.join(".env") && !project.stored.variables.is_empty() {
            // The Secret's hash must not depend on whether this machine has the file.
            entries.retain(|(key, _)| !project.stored.variables.contains_key(key));
            entries.extend(project.stored.variables.clone());
        } else if !exists && is_required {
            context.result.missing.push(format!("{}: {path} does not exist; the Secret {name} needs it", file.path));
            is_complete = false;
        }
        lacks_file |= !exists;

        for (key, value) in entries {
            variables.trace.borrow_mut().refer(&key, Some(&value), true);
            data.insert(key.clone(), base64::encode(value.as_bytes()).into());
            variables.values.entry(key).or_insert(value);
        }
        unsupported::report(context, file)?;
    }

    project.variables.unset.borrow_mut().extend(variables.unset.take());
    variables.trace.borrow_mut().finish(&["services", &draft.service.name, "env_file"], "", "");
    if lacks_file && is_complete {
        note_dropped(context, &draft.service.name, &name, &data);
    }

    if !data.is_empty() || !is_complete {
        draft.container["envFrom"] = json!([{"secretRef": {"name": name}}]);
    }
    if !data.is_empty() && is_complete {
        draft.service.objects.push(context.object("Secret", &name, Some(&draft.service.name), json!({"data": data})));
    }
    Ok(())
}

/// Notes each entry that only the running version of the Secret has as a variable that is not set.
fn note_dropped(context: &Context<'_>, service: &str, secret: &str, data: &Map) {
    let settings = context.settings;
    let mut versions = settings.secrets.iter().filter(|version| copies::base_name(version) == secret);
    let Some(running) = versions.find(|version| copies::is_running(version, &settings.deployed)) else { return };

    let mut trace = context.project.variables.trace.borrow_mut();
    for (key, _) in
        running["data"].as_object().into_iter().flatten().filter(|(key, _)| !data.contains_key(key.as_str()))
    {
        trace.refer(key, None, true);
        trace.finish(&["services", service, "env_file", key], "", "");
    }
}
