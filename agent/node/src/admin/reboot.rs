//! Serves a node's part of `skiff reboot`: whether the machine needs a reboot and may have one, and the reboot itself.

use super::sole_node::{self, systemctl};
use super::{reboot_busy, reboot_kernel};
use crate::link::Link;
use crate::serve::Serve as _;
use axum::extract::{Path, State};
use axum::{Json, Router};
use http::StatusCode;
use skiff_routes::agent::{REBOOT, REBOOT_STATUS, RebootStatus};
use std::time::{Duration, SystemTime};
use tokio::task::spawn_blocking;

/// Debian's and Ubuntu's packages create the file. `/var/run` is not a link to `/run` everywhere.
const REQUIRED_FILES: [&str; 2] = ["/run/reboot-required", "/var/run/reboot-required"];
const KERNEL_RELEASE: &str = "/proc/sys/kernel/osrelease";
/// The index of `starttime` after the command in `/proc/PID/stat`, and its unit.
const START_TIME_FIELD: usize = 19;
const TICKS_PER_SECOND: f64 = 100.0;
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

type Rejection = (StatusCode, String);

pub(super) fn routes(link: Link) -> Router {
    Router::new().serve(&REBOOT_STATUS, status).serve(&REBOOT, reboot).with_state(link)
}

fn failed(error: impl std::fmt::Display) -> Rejection {
    (StatusCode::INTERNAL_SERVER_ERROR, format!("{error:#}"))
}

fn read(path: &str) -> Result<String, Rejection> {
    let text = std::fs::read_to_string(path).map_err(|error| failed(format!("reading {path}: {error}")))?;
    Ok(text.trim().to_owned())
}

/// When PID 1 started, by the present clock. A container's kernel has been up for longer.
fn booted_at() -> Result<SystemTime, Rejection> {
    let number = |text: &str, index: usize| text.split_whitespace().nth(index)?.parse::<f64>().ok();
    let uptime_s = number(&read("/proc/uptime")?, 0).ok_or_else(|| failed("/proc/uptime has no number"))?;
    let stat = read("/proc/1/stat")?;
    let start_ticks = stat.rsplit_once(')').and_then(|(_, fields)| number(fields, START_TIME_FIELD)).unwrap_or(0.0);

    // lxcfs shows the container's own uptime.
    let age = Duration::try_from_secs_f64(uptime_s - start_ticks / TICKS_PER_SECOND);
    Ok(SystemTime::now() - age.or(Duration::try_from_secs_f64(uptime_s)).map_err(failed)?)
}

async fn busy() -> Result<Option<String>, Rejection> {
    let booted_at = booted_at()?;
    spawn_blocking(move || reboot_busy::find("/".as_ref(), booted_at)).await.map_err(failed)
}

fn is_needed() -> Result<bool, Rejection> {
    Ok(REQUIRED_FILES.iter().any(|path| std::path::Path::new(path).exists())
        || reboot_kernel::has_newer("/".as_ref(), &read(KERNEL_RELEASE)?, booted_at()?))
}

async fn status() -> Result<Json<RebootStatus>, Rejection> {
    let is_needed = spawn_blocking(is_needed).await.map_err(failed)??;
    let obstacle = sole_node::check().await.err().map(|obstacle| obstacle.to_string());
    let busy = busy().await?;
    let boot_id = read(BOOT_ID)?;

    Ok(Json(RebootStatus { boot_id, is_needed, obstacle, busy, keeps_pods: true }))
}

async fn reboot(State(link): State<Link>, Path(requested): Path<String>) -> Result<(), Rejection> {
    if requested != read(BOOT_ID)? {
        return Err((StatusCode::PRECONDITION_FAILED, "the machine has rebooted since the request".into()));
    }
    sole_node::check().await.map_err(|obstacle| (StatusCode::CONFLICT, obstacle.to_string()))?;
    if let Some(work) = busy().await? {
        return Err((StatusCode::LOCKED, work));
    }

    tracing::info!("rebooting this machine, as the cluster's leader requested");
    let mut was_requested = false;
    link.change_state(|state| was_requested = std::mem::replace(&mut state.is_reboot_requested, true));

    systemctl(&["reboot"]).await.map(drop).map_err(|error| {
        link.change_state(|state| state.is_reboot_requested = was_requested || state.is_shutting_down);
        failed(error)
    })
}
