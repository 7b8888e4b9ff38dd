//! Prints the current run of each selected container through `pods/log`, which every server and agent has.

use super::printer::{Format, Printer};
use crate::connection::{encode, flag, query};
use crate::lines::LineReader;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use skiff_client::Api;
use skiff_json::Value;
use skiff_logs::{Follow, Line, Query, Source};
use skiff_types::meta;
use std::collections::BTreeSet;
use std::time::Duration;

/// How often a follower looks for new containers.
pub const RESCAN_INTERVAL: Duration = Duration::from_secs(1);

/// Reads the pods of one node, or of all. Returns their number.
pub async fn print_current(
    api: &Api,
    wanted: &Query,
    format: &Format<'_>,
    node: Option<String>,
) -> anyhow::Result<usize> {
    let mut seen = BTreeSet::new();
    let mut streams = FuturesUnordered::new();
    let mut rescan = tokio::time::interval(RESCAN_INTERVAL);
    let mut tail_lines = wanted.tail_lines;

    loop {
        tokio::select! {
            Some(result) = streams.next() => {
                let () = result?;
                continue;
            }
            _ = rescan.tick() => {}
        }

        let mut pods = list(api, wanted).await?;
        pods.retain(|pod| node.as_ref().is_none_or(|node| pod["spec"]["nodeName"] == node.as_str()));
        pods.retain(|pod| {
            let specs = ["initContainers", "containers"].map(|list| meta::list_at(pod, &["spec", list]));
            specs.into_iter().flatten().any(|spec| wanted.selects_container(meta::str_at(spec, &["name"])))
        });

        for pod in &pods {
            let statuses =
                ["initContainerStatuses", "containerStatuses"].map(|list| meta::list_at(pod, &["status", list]));
            for status in statuses.into_iter().flatten() {
                let container = meta::str_at(status, &["name"]).to_owned();
                let is_new = status["containerID"].as_str().is_some_and(|id| seen.insert(id.to_owned()));
                if is_new && wanted.selects_container(&container) {
                    let copying = copy(api, source(pod), container, Query { tail_lines, ..wanted.clone() }, format);
                    if wanted.follow == Follow::No { copying.await? } else { streams.push(copying) }
                }
            }
        }

        if wanted.follow != Follow::Always
            || (pods.is_empty() && seen.is_empty() && node.is_none() && format.requires_pods)
        {
            while streams.next().await.transpose()?.is_some() {}
            return Ok(pods.len());
        }
        tail_lines = None;
    }
}

async fn list(api: &Api, wanted: &Query) -> anyhow::Result<Vec<Value>> {
    let name = if wanted.pod.is_empty() { String::new() } else { format!("metadata.name={}", wanted.pod) };
    let selectors = query(&[("labelSelector", &wanted.label_selector), ("fieldSelector", &name)]);
    let list = api.get(&format!("/api/v1/namespaces/{}/pods{selectors}", encode(&api.namespace))).await?;
    Ok(meta::list_at(&list, &["items"]).to_vec())
}

fn source(pod: &Value) -> Source {
    let labels = skiff_json::from_value(pod["metadata"]["labels"].clone()).unwrap_or_default();
    Source { name: meta::name(pod).into(), uid: meta::uid(pod).into(), labels, is_gone: false }
}

/// Fails only if the output is closed. A pod whose log is unavailable gets a warning.
async fn copy(api: &Api, pod: Source, container: String, wanted: Query, format: &Format<'_>) -> anyhow::Result<()> {
    let options = query(&[
        ("container", &container),
        ("timestamps", "true"),
        ("follow", flag(wanted.follow != Follow::No)),
        ("tailLines", &wanted.tail_lines.map(|lines| lines.to_string()).unwrap_or_default()),
        ("sinceTime", &wanted.since_time.map(meta::format_time).unwrap_or_default()),
    ]);
    let path = format!("/api/v1/namespaces/{}/pods/{}/log{options}", encode(&api.namespace), encode(&pod.name));
    let mut printer = Printer::new(format, None);
    printer.add_pod(pod.clone());

    let error = match api.stream(&path, "*/*").await.map(LineReader::new) {
        Err(error) => error,
        Ok(mut lines) => loop {
            let line = match lines.next().await {
                Ok(Some(line)) => line,
                Ok(None) => return Ok(()),
                Err(error) => break error,
            };

            let end = line.iter().position(|byte| *byte == b' ').unwrap_or_default();
            // The server appends a node's error without a time.
            let Ok(time) = String::from_utf8_lossy(&line[..end]).parse() else {
                break anyhow::anyhow!("{}", String::from_utf8_lossy(&line));
            };
            let text = line.slice(end + 1..);
            printer.line(Line { time, uid: pod.uid.clone(), container: container.clone(), text })?;
        },
    };
    eprintln!("warning: {}: {error:#}", pod.name);
    Ok(())
}
