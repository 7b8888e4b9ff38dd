//! Copies a service's env files into a Secret. The stored variables count as lines of the project's `.env`.

use crate::load::Project;
use crate::names::dns_label;
use crate::output::{Context, Draft};
use crate::unconcealed::Running;
use crate::variables::stored::{Stored, is_setting};
use crate::{copies, unsupported};
use skiff_json::{Map, Value, json};
use skiff_types::base64;
use std::path::Path;

const STORED_ADVICE: &str = ". To give the service the stored variables instead, write `env_file: .env`";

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
            entries = with_stored(project, entries);
        } else if !exists && is_required {
            let advice = if project.stored.is_imported { STORED_ADVICE } else { "" };
            context
                .result
                .missing
                .push(format!("{}: {path} does not exist; the Secret {name} needs it{advice}", file.path));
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
    if is_complete {
        note_dropped(context, &draft.service.name, &name, &data, lacks_file);
        keep_running_form(context, draft, &name, &mut data);
    }

    if !data.is_empty() || !is_complete {
        draft.container["envFrom"] = json!([{"secretRef": {"name": name}}]);
    }
    if !data.is_empty() && is_complete {
        draft.service.objects.push(context.object("Secret", &name, Some(&draft.service.name), json!({"data": data})));
    }
    Ok(())
}

/// The entries that a service gets for the project's `.env`, which has the `local` ones.
fn with_stored(project: &Project, local: Vec<(String, String)>) -> Vec<(String, String)> {
    let mut entries = Vec::new();
    // The Secret's hash must not depend on whether this machine has the file.
    for (key, value) in local.into_iter().filter(|(key, _)| !project.stored.variables.contains_key(key)) {
        if !project.stored.is_imported {
            entries.push((key, value));
        } else if let Some(explicit) = project.explicit.get(&key) {
            entries.push((key, explicit.clone()));
        } else if !is_setting(&key) {
            project.variables.trace.borrow_mut().ignored.insert(key);
        }
    }

    for (key, value) in &project.stored.variables {
        entries.push((key.clone(), project.explicit.get(key).unwrap_or(value).clone()));
    }
    entries
}

fn running_version<'p>(context: &Context<'p>, secret: &str) -> Option<&'p Value> {
    let settings = context.settings;
    let mut versions = settings.secrets.iter().filter(|version| copies::base_name(version) == secret);
    versions.find(|version| copies::is_running(version, &settings.deployed))
}

/// Storing `.env` sorts its lines, and leaves out those that select the project. Either would change the Secret's hash,
/// so the service [keeps its form](crate::unconcealed).
fn keep_running_form(context: &mut Context<'_>, draft: &Draft, secret: &str, data: &mut Map) {
    let Some(running) = Running::find(context, draft) else { return };
    let Some(live) = running_version(context, secret).and_then(|version| version["data"].as_object()) else { return };

    let has_same_values = data.iter().all(|(key, value)| live.get(key.as_str()) == Some(value))
        && live.keys().all(|key| data.contains_key(key.as_str()) || Stored::LOCAL_ONLY.contains(&key.as_str()));
    if has_same_values && !context.project.stored.variables.is_empty() && !live.keys().eq(data.keys()) {
        data.clone_from(live);
        running.keep_form(context);
    }
}

/// Notes each entry that only the running version of the Secret has as a variable that is not set, unless its
/// line was deleted.
fn note_dropped(context: &Context<'_>, service: &str, secret: &str, data: &Map, lacks_file: bool) {
    let Some(running) = running_version(context, secret) else { return };

    let mut trace = context.project.variables.trace.borrow_mut();
    for (key, _) in
        running["data"].as_object().into_iter().flatten().filter(|(key, _)| !data.contains_key(key.as_str()))
    {
        let is_lost = lacks_file || trace.ignored.contains(key.as_str());
        if !is_lost || (context.project.stored.is_imported && is_setting(key)) {
            continue;
        }

        trace.refer(key, None, true);
        trace.finish(&["services", service, "env_file", key], "", "");
    }
}
