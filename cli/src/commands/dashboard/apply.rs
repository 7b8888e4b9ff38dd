//! Applies YAML from the page as `skiff apply` does, and renders each object before and after for a diff.

use super::detached::detached;
use crate::commands::kube::apply::{Change, changes};
use axum::extract::{Query, State};
use axum::routing::post;
use axum::{Json, Router};
use skiff_api::manifest::{Document, parse_leniently};
use skiff_dashboard::{Failure, Upstream};
use skiff_json::{Value, json};

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

pub fn routes() -> Router<Upstream> {
    Router::new().route("/local/apply", post(apply))
}

#[derive(Default, serde::Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct Parameters {
    /// For objects that specify none. The default is the kubeconfig's.
    namespace: Option<String>,
    dry_run: bool,
}

async fn apply(
    State(upstream): State<Upstream>,
    Query(parameters): Query<Parameters>,
    text: String,
) -> Result<Json<Value>, Failure> {
    detached(move || async move {
        let documents = parse(&text).map_err(|problems| Failure::new(422, problems))?;
        let mut api = upstream.api();
        api.namespace = parameters.namespace.unwrap_or(api.namespace);
        let changes = changes(&api, &documents, parameters.dry_run).await?;
        let changes = changes.into_iter().map(render).collect::<anyhow::Result<Vec<_>>>()?;
        let mut warnings: Vec<_> = documents.iter().filter_map(|document| document.warning.as_ref()).collect();
        warnings.dedup();
        Ok(Json(json!({"changes": changes, "warnings": warnings})))
    })
    .await
}

/// Each line of an error starts with `input:LINE`.
fn parse(text: &str) -> Result<Vec<Document>, String> {
    let parsed = parse_leniently("input", text);
    let problems: Vec<_> = parsed.iter().filter_map(|one| one.as_ref().err().cloned()).collect();
    match (parsed.is_empty(), problems.is_empty()) {
        (true, _) => Err("the input has no objects".into()),
        (_, false) => Err(problems.join("\n")),
        _ => Ok(parsed.into_iter().flatten().collect()),
    }
}

fn render(change: Change) -> anyhow::Result<Value> {
    let Change { name, namespace, outcome, before, mut after, is_validated } = change;
    let mut before = before.unwrap_or_default();
    if name.starts_with("secret/") {
        mask(&mut before, &mut after);
    }
    Ok(json!({
        "name": name, "namespace": namespace, "outcome": outcome, "isValidated": is_validated,
        "before": yaml(before)?, "after": yaml(after)?,
    }))
}

/// Hides a Secret's values, but not which of them change.
fn mask(before: &mut Value, after: &mut Value) {
    for field in ["data", "stringData"] {
        for (key, value) in after.get_mut(field).and_then(Value::as_object_mut).into_iter().flatten() {
            *value = Value::from(if before[field][key.as_str()] == *value { "***" } else { "*** (new)" });
        }
        for (_, value) in before.get_mut(field).and_then(Value::as_object_mut).into_iter().flatten() {
            *value = "***".into();
        }
    }
}

/// Omits the fields that the server writes, and kubectl's copy of the object.
fn yaml(mut object: Value) -> anyhow::Result<String> {
    let Some(fields) = object.as_object_mut() else { return Ok(String::new()) };
    fields.retain(|key, _| key != "status");
    if let Some(metadata) = fields.get_mut("metadata").and_then(Value::as_object_mut) {
        let written = ["managedFields", "creationTimestamp", "generation", "resourceVersion", "uid"];
        metadata.retain(|key, _| !written.contains(&key.as_str()));
        if let Some(annotations) = metadata.get_mut("annotations").and_then(Value::as_object_mut) {
            annotations.retain(|key, _| key != LAST_APPLIED);
        }
    }
    Ok(serde_yaml::to_string(&object)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_diff_shows_which_values_of_a_secret_change_but_not_the_values() {
        let mut before = json!({"data": {"same": "YQ==", "changed": "Yg==", "removed": "Yw=="}});
        let mut after = json!({"data": {"same": "YQ==", "changed": "ZA=="}, "stringData": {"added": "e"}});
        mask(&mut before, &mut after);
        assert_eq!(before, json!({"data": {"same": "***", "changed": "***", "removed": "***"}}));
        let expect = json!({"data": {"same": "***", "changed": "*** (new)"}, "stringData": {"added": "*** (new)"}});
        assert_eq!(after, expect);
    }
}
