//! The health endpoints `/livez`, `/readyz` and `/healthz`.

use super::{PathRequest, not_found_page};
use crate::handlers::state::State;
use crate::protocol::http::respond;
use axum::response::Response;
use parking_lot::Mutex;
use skiff_daemon::metrics::{self, labels};
use std::fmt::Write;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// How long a write to the log may block before the check `log` fails.
const LOG_BLOCKED_MAX: Duration = Duration::from_secs(30);

/// The checks behind each path. Liveness depends on no other server; readiness needs a leader and free space.
pub fn checks(root: &str) -> &'static [&'static str] {
    match root {
        "readyz" => {
            &["ping", "log", "informer-sync", "poststarthook/rbac/bootstrap-roles", "shutdown", "store", "store-space"]
        }
        _ => &["ping", "log", "etcd", "poststarthook/rbac/bootstrap-roles"],
    }
}

fn run_check(state: &State, check: &str) -> Result<(), String> {
    let store = state.store.store();
    let require = |is_healthy: bool, reason: &str| if is_healthy { Ok(()) } else { Err(reason.to_owned()) };
    match check {
        // The response itself is the result.
        "ping" => Ok(()),
        "log" => require(log_blocked_for() < LOG_BLOCKED_MAX, "writes to the log are blocked"),
        "etcd" => {
            store.failure().borrow().as_ref().map_or(Ok(()), |detail| Err(format!("the store has stopped: {detail}")))
        }
        "informer-sync" => require(
            state.authorizer.policy.is_synced()
                && state.authorizer.pods.is_synced()
                && state.admission.webhooks.is_synced()
                && state.definitions.is_synced(),
            "the caches of roles, pods, webhooks and CRDs are not loaded yet",
        ),
        "poststarthook/rbac/bootstrap-roles" => {
            require(state.ready.load(Ordering::Acquire), "the default roles are not created yet")
        }
        "shutdown" => require(!*store.stopped().borrow(), "the server is shutting down"),
        "store" => require(store.leadership().borrow().leader.is_some(), "the store has no leader"),
        "store-space" => store.out_of_space_reason().map_or(Ok(()), |detail| Err(detail.to_owned())),
        _ => Err("unknown check".into()),
    }
}

/// How long the oldest attempt to lock the log's stream has waited. A writer holds that lock while its pipe is full.
fn log_blocked_for() -> Duration {
    static WAITING_SINCE: Mutex<Option<Instant>> = Mutex::new(None);
    let lock_start_time = || WAITING_SINCE.lock();

    let mut started_at = lock_start_time();
    if started_at.is_none() {
        // Not a blocking task, which its runtime can cancel before it has reset the time.
        let attempt = std::thread::Builder::new().spawn(move || {
            drop(std::io::stderr().lock());
            *lock_start_time() = None;
        });
        *started_at = attempt.is_ok().then(Instant::now);
    }

    started_at.map_or(Duration::ZERO, |started_at| started_at.elapsed())
}

/// The result of every check now, as a gauge.
pub fn metrics(state: &State) -> String {
    let all_checks =
        ["healthz", "livez", "readyz"].into_iter().flat_map(|root| checks(root).iter().map(move |check| (root, check)));
    let series = all_checks
        .map(|(root, check)| (labels(&[("name", check), ("type", root)]), f64::from(run_check(state, check).is_ok())));
    metrics::family("kubernetes_healthcheck", "Whether a health check passes.", series)
}

pub fn handle(state: &State, request: &PathRequest<'_>, root: &str, check_name: &str) -> Response {
    let text_response = |code: u16, body: String| respond::response(code, "text/plain; charset=utf-8", body);
    let all_checks = checks(root);
    let selected_checks: &[&str] = if check_name.is_empty() { all_checks } else { &[check_name] };
    if !check_name.is_empty() && !all_checks.contains(&check_name) {
        return not_found_page();
    }

    let mut report = String::new();
    let mut failed = Vec::new();
    for check in selected_checks {
        if request.query.all("exclude").any(|excluded| excluded == *check) {
            let _ = writeln!(report, "[+]{check} excluded: ok");
            continue;
        }
        match run_check(state, check) {
            Ok(()) => {
                let _ = writeln!(report, "[+]{check} ok");
            }
            Err(error) => {
                let _ = writeln!(report, "[-]{check} failed: {error}");
                failed.push(*check);
            }
        }
    }

    if !failed.is_empty() {
        let _ = writeln!(report, "{root} check failed");
        return text_response(500, report);
    }
    if check_name.is_empty() && request.query.has("verbose") {
        let _ = writeln!(report, "{root} check passed");
        return text_response(200, report);
    }
    text_response(200, "ok".into())
}
