//! The data of `skiff explain` and `skiff drill` as JSON.

use super::detached::detached;
use axum::extract::{Path, State};
use axum::routing::{get, post};
use axum::{Json, Router};
use skiff_dashboard::{Failure, Upstream};
use skiff_json::{Value, json};
use skiff_operations::drill::predict::{PodOutcome, Row};
use skiff_view::Key;
use std::time::Duration;

pub fn routes() -> Router<Upstream> {
    Router::new()
        .route("/local/explain/{namespace}/{pod}", get(evaluate))
        .route("/local/drill/{node}", get(predict))
        .route("/local/drill/{node}/{seconds}", post(measure))
}

async fn evaluate(
    State(upstream): State<Upstream>,
    Path((namespace, name)): Path<(String, String)>,
) -> Result<Json<Value>, Failure> {
    detached(move || async move {
        let api = upstream.api();
        let pod = api.namespaced(&namespace).get(&name).await?;
        let nodes = skiff_operations::placement::evaluate(&api, &Key::new(&namespace, &name), &pod).await?;

        let entries = nodes.into_iter().map(|evaluation| {
            let load = evaluation.score.map(|score| score.load);
            json!({"node": evaluation.node, "loadPerMille": load, "against": evaluation.against})
        });
        Ok(Json(entries.collect::<Value>()))
    })
    .await
}

async fn predict(State(upstream): State<Upstream>, Path(node): Path<String>) -> Result<Json<Value>, Failure> {
    detached(move || async move {
        let rows = skiff_operations::drill::predict::predict(&upstream.api(), &node).await?;
        Ok(Json(rows.iter().map(|row| impact(row, None)).collect::<Value>()))
    })
    .await
}

async fn measure(
    State(upstream): State<Upstream>,
    Path((node, seconds)): Path<(String, u64)>,
) -> Result<Json<Value>, Failure> {
    if !skiff_operations::drill::measure::SECONDS.contains(&seconds) {
        let (min, max) = skiff_operations::drill::measure::SECONDS.into_inner();
        return Err(Failure::new(400, format!("a drill lasts from {min} to {max} seconds")));
    }

    detached(move || async move {
        let api = upstream.api();
        let rows = skiff_operations::drill::predict::predict(&api, &node).await?;
        let measured = skiff_operations::drill::measure::measure(&api, &node, &rows, seconds).await?;
        Ok(Json(rows.iter().zip(measured).map(|(row, recovery_time)| impact(row, recovery_time)).collect::<Value>()))
    })
    .await
}

fn impact(row: &Row, recovery_time: Option<Duration>) -> Value {
    let pod = row.pod.to_string();
    match &row.outcome {
        PodOutcome::Moves(node, seconds) => {
            let measured = recovery_time.map(|recovery_time| recovery_time.as_millis() as u64);
            json!({"pod": pod, "node": node, "predictedMs": seconds * 1000, "measuredMs": measured})
        }
        PodOutcome::Down(reason) => json!({"pod": pod, "reason": reason.to_string()}),
    }
}
