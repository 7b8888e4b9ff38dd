//! `skiff apply`: server-side apply of manifests, with the field manager `skiff`.
//!
//! Three passes prevent a partial apply: all files are read, all kinds are resolved, and (for several objects) each is
//! validated with a server dry run. Only then are the objects written, in file order.

use super::discovery::{Discovery, Resource};
use super::documents;
use super::is_missing;
use super::output::print_text;
use super::target::{ClusterArgs, flag, query};
use anyhow::{Context as _, anyhow, bail};
use serde_json::Value;
use skiff_api::manifest::{Document, field_errors};
use skiff_client::{Api, ApiError};
use std::path::PathBuf;
use std::process::ExitCode;

/// Create or update objects from files
#[derive(clap::Args, Debug)]
pub struct Options {
    /// File, directory, or - for stdin; may be repeated
    #[arg(short, long = "filename", required = true)]
    filename: Vec<PathBuf>,
    /// Process directories recursively
    #[arg(short = 'R', long)]
    recursive: bool,
    /// Fail on conflicts with other field managers, unless --force-conflicts is set
    #[arg(long)]
    server_side: bool,
    /// With --server-side, take ownership of conflicting fields
    #[arg(long, requires = "server_side")]
    force_conflicts: bool,
    /// Name of the field manager
    #[arg(long, default_value = "skiff")]
    field_manager: String,
    /// With "server", submit the request without persisting it
    #[arg(long, default_value = "none", value_parser = ["none", "server"])]
    dry_run: String,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// A document with its resolved resource, namespace and name.
struct ResolvedDocument<'d> {
    document: &'d Document,
    resource: &'d Resource,
    namespace: String,
    name: String,
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let documents = documents::read_all(&options.filename, options.recursive)?;
    let api = options.cluster.api()?;
    let discovery = Discovery::load(&api).await?;
    let ready = prepare(&documents, &discovery, &api, options.cluster.namespace.as_deref())?;
    let is_dry_run = options.dry_run == "server";
    if ready.len() > 1 || is_dry_run {
        dry_run_all(&api, &options, &ready).await?;
    }
    let suffix = if is_dry_run { " (server dry run)" } else { "" };
    for one in &ready {
        let outcome = if is_dry_run { "serverside-applied" } else { write(&api, &options, one).await? };
        print_text(&format!("{}/{} {outcome}{suffix}\n", one.resource.qualified(), one.name))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Resolves each document's kind, name and namespace, reporting all errors together.
fn prepare<'d>(
    documents: &'d [Document],
    discovery: &'d Discovery,
    api: &Api,
    requested: Option<&str>,
) -> anyhow::Result<Vec<ResolvedDocument<'d>>> {
    let (mut ready, mut errors) = (Vec::new(), Vec::new());
    for document in documents {
        match prepare_one(document, discovery, &api.namespace, requested) {
            Ok(one) => ready.push(one),
            Err((field, error)) => errors.push(format!("{}: {error:#}", document.location(field))),
        }
    }
    if errors.is_empty() { Ok(ready) } else { bail!("{}", errors.join("\n")) }
}

/// An error includes the field that it concerns.
fn prepare_one<'d>(
    document: &'d Document,
    discovery: &'d Discovery,
    default: &str,
    requested: Option<&str>,
) -> Result<ResolvedDocument<'d>, (&'static str, anyhow::Error)> {
    let object = &document.value;
    let resource = discovery.of_object(object).map_err(|e| ("kind", e))?;
    let name = match &object["metadata"]["name"] {
        Value::String(name) if !name.is_empty() => name.clone(),
        Value::Null | Value::String(_) => {
            return Err(("metadata", anyhow!("metadata.name is not set; apply needs a name")));
        }
        // YAML 1.1, which Kubernetes uses, parses y, yes, no, on and off as booleans.
        other => return Err(("metadata.name", anyhow!("metadata.name is {other}, not a string; put it in quotes"))),
    };
    let own = object["metadata"]["namespace"].as_str().filter(|n| !n.is_empty());
    if let (Some(own), Some(requested)) = (own, requested)
        && own != requested
        && resource.namespaced
    {
        let error = anyhow!("metadata.namespace is {own:?}, but --namespace is {requested:?}; omit one of them");
        return Err(("metadata.namespace", error));
    }
    Ok(ResolvedDocument { document, resource, namespace: own.unwrap_or(default).to_owned(), name })
}

/// Validates all objects with a server dry run, except those in a namespace that this batch creates.
async fn dry_run_all(api: &Api, options: &Options, ready: &[ResolvedDocument<'_>]) -> anyhow::Result<()> {
    let new_namespaces: Vec<&str> =
        ready.iter().filter(|r| r.resource.kind == "Namespace").map(|r| r.name.as_str()).collect();
    let mut errors = Vec::new();
    for one in ready {
        if one.resource.namespaced && new_namespaces.contains(&one.namespace.as_str()) {
            continue;
        }
        if let Err(error) = patch(api, options, one, "All").await {
            errors.push(format!("{error:#}"));
        }
    }
    if errors.is_empty() { Ok(()) } else { bail!("{}\nnothing was changed", errors.join("\n")) }
}

async fn patch(api: &Api, options: &Options, one: &ResolvedDocument<'_>, dry_run: &str) -> anyhow::Result<Value> {
    // Without --server-side, the file overrides concurrent scaling and edits, as with kubectl.
    let force = options.force_conflicts || !options.server_side;
    let pairs = [
        ("fieldManager", options.field_manager.as_str()),
        ("fieldValidation", "Strict"),
        ("force", flag(force)),
        ("dryRun", dry_run),
    ];
    let path = format!("{}{}", one.resource.path(Some(&one.namespace), &one.name), query(&pairs));
    let response = api.patch(&path, "application/apply-patch+yaml", &one.document.value).await;
    response.map_err(|error| match error.downcast_ref::<ApiError>() {
        Some(api_error) => {
            let name = format!("{}/{}", one.resource.qualified(), one.name);
            let lines = field_errors(&api_error.status)
                .into_iter()
                .map(|(field, message)| format!("{}: {name}: {message}", one.document.location(&field)));
            anyhow!("{}", lines.collect::<Vec<_>>().join("\n"))
        }
        None => error,
    })
}

/// Applies one object and returns the outcome.
async fn write(api: &Api, options: &Options, one: &ResolvedDocument<'_>) -> anyhow::Result<&'static str> {
    let before = match api.get(&one.resource.path(Some(&one.namespace), &one.name)).await {
        Ok(object) => Some(object),
        Err(error) if is_missing(&error) => None,
        Err(error) => return Err(error).with_context(|| format!("reading {}/{}", one.resource.qualified(), one.name)),
    };
    let after = patch(api, options, one, "").await?;
    let part = |object: &Value| applied(object, &one.document.value, &options.field_manager);
    Ok(match before {
        None => "created",
        Some(before) if part(&before) == part(&after) => "unchanged",
        Some(_) => "configured",
    })
}

/// Extracts the parts of an object that applying `document` can change. Comparing resourceVersion would not work,
/// because controllers write status and annotations concurrently.
fn applied(object: &Value, document: &Value, manager: &str) -> Vec<Value> {
    let (has, wanted) = (&object["metadata"], &document["metadata"]);
    let content = object.as_object().into_iter().flatten();
    let content = content.filter(|(key, _)| *key != "metadata" && (*key != "status" || document.get(key).is_some()));
    let named = wanted.as_object().into_iter().flatten().flat_map(|(key, value)| match value.as_object() {
        Some(map) => map.keys().map(|name| &has[key][name]).collect(),
        None => vec![&has[key]],
    });
    // Fields removed from the document show up in the manager's managedFields.
    let owned = has["managedFields"].as_array().into_iter().flatten().filter(|entry| entry["manager"] == manager);
    content.map(|(_, value)| value).chain(named).chain(owned).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn ignores_concurrent_controller_writes() {
        let document = json!({"metadata": {"annotations": {"own": "1"}}, "spec": {}});
        let owners = json!([{"manager": "skiff", "fieldsV1": {}}, {"manager": "other", "fieldsV1": {}}]);
        let metadata =
            json!({"resourceVersion": "1", "annotations": {"own": "1", "revision": "1"}, "managedFields": owners});
        let before = json!({"metadata": metadata, "spec": {}, "status": {}});
        let check = |changed: &str, expect: bool| {
            let mut after = before.clone();
            *after.pointer_mut(changed).unwrap() = "2".into();
            assert_eq!(
                applied(&before, &document, "skiff") != applied(&after, &document, "skiff"),
                expect,
                "{changed}"
            );
        };
        check("/status", false);
        check("/metadata/resourceVersion", false);
        check("/metadata/annotations/revision", false);
        check("/metadata/managedFields/1/fieldsV1", false);
        check("/spec", true);
        check("/metadata/annotations/own", true);
        check("/metadata/managedFields/0/fieldsV1", true);
    }
}
