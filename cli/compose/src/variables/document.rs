//! Interpolates the values of a document.
//!
//! Anyone who may deploy a project can write its stored variables. They therefore cannot choose which of another
//! deployer's files or environment variables are sent to the cluster.

use super::Variables;
use anyhow::{Context as _, bail};
use skiff_json::Value;

/// In these, a name without a value takes it from the variables.
const PAIR_LISTS: [&str; 4] = ["environment", "args", "labels", "annotations"];

pub fn interpolate(value: &mut Value, path: &[&str], variables: &Variables) -> anyhow::Result<()> {
    match value {
        Value::String(text) => *text = replace(text, path, variables).with_context(|| path.join("."))?,
        Value::Array(items) => items.iter_mut().try_for_each(|item| interpolate(item, path, variables))?,
        Value::Object(entries) => {
            for (key, value) in entries {
                if value.is_null() && is_pair_list(path) {
                    note_bare_name(key, path, variables);
                }
                interpolate(value, &[path, &[key.as_str()]].concat(), variables)?;
            }
        }
        _ => {}
    }
    Ok(())
}

fn is_pair_list(path: &[&str]) -> bool {
    matches!(path, [section, .., key] if PAIR_LISTS.contains(key) && !matches!(*section, "secrets" | "configs"))
}

fn note_bare_name(name: &str, list: &[&str], variables: &Variables) {
    let value = variables.values.get(name);
    let mut trace = variables.trace.borrow_mut();

    trace.pending.clear();
    trace.refer(name, value, true);
    trace.finish(&[list, &[name]].concat(), &format!("${{{name}}}"), value.map_or("", String::as_str));
}

fn replace(template: &str, path: &[&str], variables: &Variables) -> anyhow::Result<String> {
    variables.trace.borrow_mut().pending.clear();
    let text = variables.interpolate(template)?;

    let mut trace = variables.trace.borrow_mut();
    if let Some(name) = trace.pending.keys().find(|name| trace.unconfirmed.contains(*name))
        && selects_local_data(path, template, &text)
    {
        bail!(
            "the stored variable {name} would choose a file or variable of this machine; set {name} in your \
             environment, or write its value in the file"
        );
    }

    match text.split_once('=') {
        _ if !is_pair_list(path) => trace.finish(path, template, &text),
        Some((name, value)) => {
            let written = template.split_once('=').map_or(template, |(_, value)| value);
            trace.finish(&[path, &[name]].concat(), written, value);
        }
        None => {
            drop(trace);
            note_bare_name(&text, path, variables);
        }
    }
    Ok(text)
}

/// Whether the variables of a value decide what is read on this machine.
fn selects_local_data(path: &[&str], template: &str, text: &str) -> bool {
    let keys = match path {
        ["include", ..] | ["secrets" | "configs", _, "file" | "environment"] => return true,
        ["volumes", _, "driver_opts", "device"] => return !text.contains(':'),
        ["services" | "jobs", _, "pre_start", keys @ ..] | ["services" | "jobs", _, keys @ ..] => keys,
        _ => return false,
    };

    match keys {
        ["env_file" | "label_file" | "extends", ..]
        | ["build"]
        | ["build", "context" | "dockerfile" | "additional_contexts" | "ssh", ..]
        | ["volumes", "source" | "type"] => true,
        ["volumes"] => {
            text.starts_with(['.', '/', '~']) && template.split(':').next().is_some_and(|source| source.contains('$'))
        }
        _ => is_pair_list(path) && !text.contains('='),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_the_values_that_select_local_data() {
        for (path, template, text, expected) in [
            ("services.web.volumes", "${DIR}:/data", "./data:/data", true),
            ("services.web.volumes", "${NAME}:/data", "uploads:/data", false),
            ("services.web.volumes", "./data:${DIR}", "./data:/data", false),
            ("jobs.nightly.env_file.path", "${STAGE}.env", "live.env", true),
            ("services.web.build.context", "${DIR}", "app", true),
            ("services.web.build.args", "A=${A}", "A=1", false),
            ("services.web.environment", "${NAME}", "HOME", true),
            ("services.web.environment.A", "${A}", "HOME", false),
            ("secrets.key.file", "${FILE}", "key", true),
            ("services.web.image", "app:${TAG}", "app:1", false),
        ] {
            assert_eq!(
                selects_local_data(&Vec::from_iter(path.split('.')), template, text),
                expected,
                "{path}: {template}"
            );
        }
    }
}
