//! Applies YAML from the page as `skiff apply` does, and renders each object before and after for a diff.

use super::detached::detached;
use axum::extract::{Query, State};
use axum::routing::post;
use axum::{Json, Router};
use skiff_api::manifest::{Document, parse_leniently};
use skiff_dashboard::{Failure, Upstream};
use skiff_json::{Value, json};
use skiff_operations::apply::batch::{Change, changes};
use skiff_operations::apply::sides::sides;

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

        let changes = changes(&api, &documents, None, parameters.dry_run).await?;
        let changes = changes.into_iter().map(render).collect::<anyhow::Result<Vec<_>>>()?;
        let mut warnings: Vec<_> =
            documents.iter().filter_map(|document| document.warning.as_ref()).map(ToString::to_string).collect();
        warnings.dedup();
        Ok(Json(json!({"changes": changes, "warnings": warnings})))
    })
    .await
}

/// Each line of an error starts with `input:LINE`.
fn parse(text: &str) -> Result<Vec<Document>, String> {
    let parsed = parse_leniently("input", text);
    let problems: Vec<_> = parsed.iter().filter_map(|document| document.as_ref().err().cloned()).collect();
    match (parsed.is_empty(), problems.is_empty()) {
        (true, _) => Err("the input has no objects".into()),
        (_, false) => Err(problems.join("\n")),
        _ => Ok(parsed.into_iter().flatten().collect()),
    }
}

fn render(change: Change) -> anyhow::Result<Value> {
    let [before, after] = sides(&change)?;
    let Change { name, namespace, outcome, is_validated, .. } = change;
    Ok(json!({
        "name": name, "namespace": namespace, "outcome": outcome, "isValidated": is_validated,
        "before": before, "after": after,
    }))
}
