//! Prints the current run of each selected container through `pods/log`, which every server and agent has.

use super::printer::{Format, Printer};
use crate::connection::flag;
use crate::lines::LineReader;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use skiff_client::kinds::{Pod, PodExt as _, PodSpecExt as _, ResourceExt as _};
use skiff_client::{Api, Selector};
use skiff_logs::{Follow, Line, Query, Source};
use skiff_types::meta;
use std::collections::BTreeSet;

/// Reads the pods of one node, or of all. Returns their number.
pub async fn print_current(
    api: &Api,
    wanted: &Query,
    format: &Format<'_>,
    node: Option<String>,
) -> anyhow::Result<usize> {
    let fields = if wanted.pod.is_empty() { String::new() } else { format!("metadata.name={}", wanted.pod) };
    let mut watch =
        api.namespaced::<Pod>(&api.namespace).watch(&Selector { labels: wanted.label_selector.clone(), fields });
    let is_selected = |pod: &&Pod| {
        let mut specs = pod.init_containers().iter().chain(pod.containers());
        (node.is_none() || pod.node_name() == node.as_deref()) && specs.any(|spec| wanted.selects_container(&spec.name))
    };

    let mut seen = BTreeSet::new();
    let mut streams = FuturesUnordered::new();
    let mut tail_lines = wanted.tail_lines;

    loop {
        let pods: Vec<_> = tokio::select! {
            Some(result) = streams.next() => {
                let () = result?;
                continue;
            }
            pods = watch.changed() => pods?.iter().filter(is_selected).collect(),
        };

        for pod in &pods {
            for status in pod.init_container_statuses().iter().chain(pod.container_statuses()) {
                let container = status.name.clone();
                let is_new = status.container_id.clone().is_some_and(|id| seen.insert(id));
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

fn source(pod: &Pod) -> Source {
    Source { name: pod.name().into(), uid: pod.uid().into(), labels: pod.labels().clone(), is_gone: false }
}

/// Fails only if the output is closed. A pod whose log is unavailable gets a warning.
async fn copy(api: &Api, pod: Source, container: String, wanted: Query, format: &Format<'_>) -> anyhow::Result<()> {
    let logs = api.namespaced::<Pod>(&api.namespace).subresource("log");
    let path = logs.path(
        &pod.name,
        &[
            ("container", &container),
            ("timestamps", "true"),
            ("follow", flag(wanted.follow != Follow::No)),
            ("tailLines", &wanted.tail_lines.map(|lines| lines.to_string()).unwrap_or_default()),
            ("sinceTime", &wanted.since_time.map(meta::format_time).unwrap_or_default()),
        ],
    );
    let mut printer = Printer::new(format, None);
    printer.add_pod(pod.clone());

    let error = match api.stream(&path, "*/*").await.map(LineReader::new) {
        Err(error) => error.into(),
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
