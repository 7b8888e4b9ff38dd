//! Serves a node's part of `skiff reboot`: whether the machine needs a reboot and may have one, and the reboot itself.

use super::sole_node::{self, systemctl};
use axum::extract::Path;
use axum::routing::{get, post};
use axum::{Json, Router};
use http::StatusCode;
use skiff_json::{Value, json};

/// Debian's and Ubuntu's packages create the file. `/var/run` is not a link to `/run` everywhere.
const REQUIRED_FILES: [&str; 2] = ["/run/reboot-required", "/var/run/reboot-required"];
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

type Rejection = (StatusCode, String);

pub(super) fn routes() -> Router {
    Router::new().route("/reboot", get(status)).route("/reboot/{boot_id}", post(reboot))
}

fn failed(error: impl std::fmt::Display) -> Rejection {
    (StatusCode::INTERNAL_SERVER_ERROR, format!("{error:#}"))
}

fn boot_id() -> Result<String, Rejection> {
    let text = std::fs::read_to_string(BOOT_ID).map_err(|error| failed(format!("reading {BOOT_ID}: {error}")))?;
    Ok(text.trim().to_owned())
}

async fn status() -> Result<Json<Value>, Rejection> {
    let is_needed = REQUIRED_FILES.iter().any(|path| std::path::Path::new(path).exists());
    let obstacle = sole_node::check().await.err().map(|obstacle| obstacle.to_string());

    Ok(Json(json!({"bootId": boot_id()?, "isNeeded": is_needed, "obstacle": obstacle})))
}

/// A request names the boot that it ends, so a late or repeated one cannot end the next.
async fn reboot(Path(requested): Path<String>) -> Result<(), Rejection> {
    if requested != boot_id()? {
        return Err((StatusCode::PRECONDITION_FAILED, "the machine has rebooted since the request".into()));
    }
    sole_node::check().await.map_err(|obstacle| (StatusCode::CONFLICT, obstacle.to_string()))?;

    tracing::info!("rebooting this machine, as the cluster's leader requested");
    systemctl(&["reboot"]).await.map(drop).map_err(failed)
}
