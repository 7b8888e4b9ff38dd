//! Adds a pod's last warning and last log lines to the report of a failed deploy.

use super::target::Target;
use http_body_util::BodyExt as _;
use skiff_client::kinds::{Event, Pod};
use skiff_client::{Api, Selector};
use skiff_objects::messages::repeats_state;
use skiff_reconcile::deploy::Problem;
use skiff_routes::exec::StreamError;
use std::time::Duration;
use tokio::time::timeout;

/// The pod's node may be unreachable.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Omits what it cannot read: a container that never started has no log.
pub async fn explain(api: &Api, target: &Target, headline: String, problem: Option<&Problem>) -> String {
    let mut lines = vec![headline];

    if let Some(problem) = problem.filter(|problem| !problem.pod.is_empty()) {
        if let Ok(Ok(Some(warning))) = timeout(TIMEOUT, last_warning(api, &target.namespace, &problem.pod)).await
            && !lines[0].contains(&warning)
        {
            lines.push(format!("  last warning: {}", warning.trim_end()));
        }

        for previous in ["", "true"] {
            if let Ok(Ok(log)) = timeout(TIMEOUT, log_tail(api, &target.namespace, problem, previous)).await
                && has_lines(&log, &problem.pod, &problem.container)
            {
                lines.push(format!("  last log lines of pod {}/{}:", target.namespace, problem.pod));
                lines.extend(log.lines().map(|line| format!("    {line}")));
                break;
            }
        }
    }
    lines.join("\n")
}

/// A node may report a missing log in the body, after the server has sent the status 200.
fn has_lines(log: &str, pod: &str, container: &str) -> bool {
    let missing = StreamError::NoLog { pod: pod.into(), container: container.into() };

    // The message for the previous run ends with this one.
    !log.is_empty() && !log.trim_end().ends_with(&missing.to_string())
}

async fn last_warning(api: &Api, namespace: &str, pod: &str) -> anyhow::Result<Option<String>> {
    let about = format!("involvedObject.name={pod},type=Warning,reason!=BackOff");
    let mut events = api.namespaced::<Event>(namespace).list(&Selector::fields(about)).await?;

    events.retain(|event| !event.message.as_deref().is_some_and(repeats_state));
    let last = events.into_iter().max_by_key(|event| event.last_timestamp.as_ref().map(|time| time.0));
    Ok(last.and_then(|event| event.message))
}

async fn log_tail(api: &Api, namespace: &str, problem: &Problem, previous: &str) -> anyhow::Result<String> {
    let options = [
        ("container", problem.container.as_str()),
        ("tailLines", "15"),
        ("limitBytes", "16384"),
        ("previous", previous),
    ];
    let path = api.namespaced::<Pod>(namespace).subresource("log").path(&problem.pod, &options);
    let body = api.stream(&path, "*/*").await?;
    Ok(String::from_utf8_lossy(&body.collect().await?.to_bytes()).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_routes::exec::StreamError;

    #[test]
    fn a_nodes_report_of_a_missing_log_is_no_log() {
        for error in [
            StreamError::NoLog { pod: "web".into(), container: "app".into() },
            StreamError::NoPreviousLog { pod: "web".into(), container: "app".into() },
        ] {
            assert!(!has_lines(&format!("{error}\n"), "web", "app"), "{error}");
        }
        assert!(!has_lines("", "web", "app"));
        assert!(has_lines("listening\n", "web", "app"));
    }
}
