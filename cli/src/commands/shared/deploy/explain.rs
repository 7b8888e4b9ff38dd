//! Adds a pod's last warning and last log lines to the report of a failed deploy.

use super::target::Target;
use crate::commands::shared::{encode, query};
use http_body_util::BodyExt as _;
use skiff_client::Api;
use skiff_reconcile::deploy::Problem;
use skiff_types::meta;
use std::time::Duration;
use tokio::time::timeout;

/// The pod's node may be unreachable.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Omits what it cannot read: a container that never started has no log.
pub async fn explain(api: &Api, target: &Target, headline: String, problem: Option<&Problem>) -> String {
    let scope = format!("/api/v1/namespaces/{}", encode(&target.namespace));
    let mut lines = vec![headline];

    if let Some(problem) = problem.filter(|problem| !problem.pod.is_empty()) {
        if let Ok(Ok(Some(warning))) = timeout(TIMEOUT, last_warning(api, &scope, &problem.pod)).await
            && !lines[0].contains(&warning)
        {
            lines.push(format!("  last warning: {}", warning.trim_end()));
        }

        for previous in ["", "true"] {
            if let Ok(Ok(log)) = timeout(TIMEOUT, log_tail(api, &scope, problem, previous)).await
                && !log.is_empty()
                && !log.trim_end().ends_with("has no log: it has not been started")
            {
                lines.push(format!("  last log lines of pod {}/{}:", target.namespace, problem.pod));
                lines.extend(log.lines().map(|line| format!("    {line}")));
                break;
            }
        }
    }
    lines.join("\n")
}

async fn last_warning(api: &Api, scope: &str, pod: &str) -> anyhow::Result<Option<String>> {
    let about = format!("involvedObject.name={pod},type=Warning,reason!=BackOff");
    let events = api.get(&format!("{scope}/events{}", query(&[("fieldSelector", &about)]))).await?;

    // A failed pull is followed by events that only repeat the container's state.
    let events = meta::list_at(&events, &["items"]).iter();
    let informative = events.filter(|event| !meta::str_at(event, &["message"]).starts_with("Error: "));
    let last = informative.max_by_key(|event| meta::str_at(event, &["lastTimestamp"]));
    Ok(last.map(|event| meta::str_at(event, &["message"]).to_owned()))
}

async fn log_tail(api: &Api, scope: &str, problem: &Problem, previous: &str) -> anyhow::Result<String> {
    let options = [
        ("container", problem.container.as_str()),
        ("tailLines", "15"),
        ("limitBytes", "16384"),
        ("previous", previous),
    ];
    let body = api.stream(&format!("{scope}/pods/{}/log{}", encode(&problem.pod), query(&options)), "*/*").await?;
    Ok(String::from_utf8_lossy(&body.collect().await?.to_bytes()).into_owned())
}
