//! Stops a deployment that would take a variable's value from a running project, as one without `.env` would.
//!
//! The record has the source of each variable, but no value. For a variable that it lacks, the workloads decide.

use crate::container::{literal, split};
use crate::names::dns_label;
use crate::output::Context;
use crate::pins::containers;
use crate::variables::trace::{Lookup, Usage};
use skiff_json::Value;
use skiff_types::meta;
use std::collections::BTreeMap;

#[derive(Debug, PartialEq)]
enum Verdict {
    Accept,
    Warn,
    Reject,
}

/// Deleting a line of `.env` to get its default is ordinary, and so is `DEBUG=1` for one deployment.
fn verdict(before: Lookup, now: Lookup, has_env_file: bool) -> Verdict {
    match (before, now) {
        (Lookup::Empty | Lookup::Defaulted | Lookup::Blank, _)
        | (_, Lookup::Shell | Lookup::File | Lookup::Cluster) => Verdict::Accept,
        (_, Lookup::Blank) => Verdict::Reject,
        (Lookup::File, Lookup::Defaulted) if !has_env_file => Verdict::Reject,
        _ => Verdict::Warn,
    }
}

/// Compares the variables of the converted services with the record, and updates that.
pub fn check(context: &mut Context<'_>) {
    let project = context.project;
    let settings = context.settings;
    let trace = project.variables.trace.borrow();

    let mut usages = BTreeMap::<&String, Vec<&Usage>>::new();
    for usage in trace.usages.iter().filter(|usage| is_converted(context, usage)) {
        for name in usage.references.keys() {
            usages.entry(name).or_default().push(usage);
        }
    }

    if settings.services.is_empty() {
        context
            .result
            .record
            .variables
            .retain(|name, _| trace.usages.iter().any(|usage| usage.references.contains_key(name)));
    }
    for (name, usages) in usages {
        let Some(now) = usages.iter().map(|usage| usage.references[name]).max() else { continue };
        let recorded = context.result.record.variables.insert(name.clone(), now);
        let before = recorded.or_else(|| usages.iter().find_map(|usage| presumed_source(context, usage)));
        let Some(before) = before else { continue };

        match verdict(before, now, project.has_env_file) {
            Verdict::Accept => {}
            Verdict::Reject if !settings.deployed.is_empty() && project.stored.is_imported => {
                context.result.missing.push(format!(
                    "the variable {name} has a value in the running project, but is not stored; run `skiff compose env \
                     set {name}`; to clear it, run `skiff compose env set {name}=`"
                ));
            }
            Verdict::Reject if !settings.deployed.is_empty() => context.result.missing.push(format!(
                "the variable {name} has a value in the running project, but none here; run `skiff compose env import` \
                 where its .env is, or set it; to clear it, write `{name}=` in .env"
            )),
            _ => context.warn(format!("the variable {name} loses the value that it had in the last deployment")),
        }
    }

    if !trace.ignored.is_empty() {
        let names: Vec<_> = trace.ignored.iter().map(String::as_str).collect();
        context.warn(format!(
            "ignoring {} in .env, because the project's variables were imported; add one with `skiff compose env set`",
            names.join(", ")
        ));
    }

    for name in &trace.shadowed {
        // The environment replaces no line of an env file.
        if trace.usages.iter().any(|usage| !usage.template.is_empty() && usage.references.contains_key(name)) {
            context.warn(format!("{name} in your environment overrides the stored value; unset it to use that value"));
        }
    }

    if !project.overridden.is_empty() {
        context.warn(format!(
            "the stored values of {} are used, which differ from yours; `skiff compose env set` changes them",
            project.overridden.join(", ")
        ));
    }
}

/// A service that the project does not define is the base of another's `extends`.
fn is_converted(context: &Context<'_>, usage: &Usage) -> bool {
    let Some(service) = usage.service().map(dns_label) else { return !usage.path[0].starts_with("x-") };
    let is_base = usage.path[0] == "services" && !context.result.defined.contains(&service);
    is_base || context.result.images.iter().any(|image| image.service == service)
}

/// The likely source of a value that runs, and that `usage` would change.
fn presumed_source(context: &Context<'_>, usage: &Usage) -> Option<Lookup> {
    let service = dns_label(usage.service()?);
    let is_own = |container: &&Value| container["name"] == service.as_str();
    let live = context.settings.deployed.iter().flat_map(containers).find(is_own)?;
    // A later file may have replaced the value that has the variable.
    let wanted = context.result.objects().flat_map(containers).find(is_own)?;
    let text = literal(&usage.text);

    let is_changed = match usage.path.get(2)?.as_str() {
        // A path with a name stands for an entry that the running copy has.
        "env_file" => usage.references.contains_key(usage.key()),
        "environment" => meta::list_at(live, &["env"]).iter().any(|entry| {
            entry["name"] == usage.key()
                && !["", text.as_str()].contains(&meta::str_at(entry, &["value"]))
                && !meta::list_at(wanted, &["env"]).contains(entry)
        }),
        "command" | "entrypoint" if live["command"] == wanted["command"] && live["args"] == wanted["args"] => false,
        "command" | "entrypoint" => {
            let running = ["command", "args"].map(|key| meta::list_at(live, &[key])).concat();
            let is_running = |word: &String| running.contains(&literal(word).into());
            let words = split(&usage.text).unwrap_or_default().0;
            !running.is_empty() && !is_running(&usage.text) && (words.is_empty() || !words.iter().all(is_running))
        }
        _ => false,
    };

    // A default that differs from the running value may also be an edit of the file.
    is_changed.then_some(if text.is_empty() { Lookup::File } else { Lookup::Shell })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_value_is_lost_in_silence() {
        for (before, now, has_env_file, expected) in [
            (Lookup::File, Lookup::Blank, true, Verdict::Reject),
            (Lookup::Shell, Lookup::Blank, false, Verdict::Reject),
            (Lookup::File, Lookup::Defaulted, false, Verdict::Reject),
            (Lookup::File, Lookup::Defaulted, true, Verdict::Warn),
            (Lookup::Cluster, Lookup::Defaulted, false, Verdict::Warn),
            (Lookup::File, Lookup::Empty, false, Verdict::Warn),
            (Lookup::File, Lookup::Cluster, false, Verdict::Accept),
            (Lookup::Blank, Lookup::Blank, false, Verdict::Accept),
        ] {
            assert_eq!(verdict(before, now, has_env_file), expected, "{before:?} to {now:?}");
        }
    }
}
