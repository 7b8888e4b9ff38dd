//! Collects the parts of a bundle that come through a server: API objects, the timeline and each machine's processes.

use super::archive::{Archive, component};
use super::objects::{RESOURCES, allowed_view};
use super::scrub::Scrubber;
use crate::debug;
use crate::timeout::within;
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use skiff_client::{Api, Error};
use skiff_json::{Value, json};
use skiff_routes::debug::{DebugRequest, MachineReport};
use skiff_routes::{settings, timeline};
use skiff_types::meta::list_at;
use std::collections::BTreeSet;
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Each response can hold several megabytes of logs.
const MACHINES_AT_ONCE: usize = 8;

/// Starts an archive with the cluster's state. That comes first, because the pods determine what is scrubbed.
pub async fn collect_state(api: &Api) -> anyhow::Result<Archive> {
    let lists = join_all(RESOURCES.map(async |(resource, _)| list(api, resource).await));
    // As JSON, they keep the fields of a newer release.
    let paths = [
        ("version", "/version"),
        ("settings", &settings::GET.endpoint.path),
        ("timeline", &timeline::REPORT.endpoint.path),
    ];
    let documents = join_all(
        paths.map(async |(name, path)| (name, within(REQUEST_TIMEOUT, api.get(path)).await.map_err(Into::into))),
    );
    let (lists, mut documents, members) = tokio::join!(lists, documents, members(api));
    documents.push(("members", members));

    let pods = lists.iter().flatten().map(|(list, _)| list).find(|list| list["kind"] == "PodList");
    let mut archive = Archive::new(Scrubber::for_pods(pods.map_or(&[], |pods| list_at(pods, &["items"]))));

    for ((resource, fields), list) in RESOURCES.into_iter().zip(lists) {
        if let Ok((_, Some(error))) = &list {
            archive.note_missing(&format!("current {resource} (the file has one server's last state): {error:#}"));
        }
        documents.push((resource, list.map(|(list, _)| allowed_view(&list, fields))));
    }

    for (name, document) in documents {
        match document {
            Ok(value) => archive.add_json(&format!("cluster/{name}.json"), value)?,
            Err(error) => archive.note_missing(&format!("{name}: {error:#}")),
        }
    }
    Ok(archive)
}

/// Falls back to a read that needs no quorum, and then also returns the error of the consistent read.
async fn list(api: &Api, resource: &str) -> anyhow::Result<(Value, Option<Error>)> {
    let read = async |query: &str| {
        within(REQUEST_TIMEOUT, api.get(&(skiff_client::path::collection("v1", resource, "") + query))).await
    };
    match read("").await {
        Ok(list) => Ok((list, None)),
        Err(error) => Ok((read("?resourceVersion=0").await?, Some(error))),
    }
}

async fn members(api: &Api) -> anyhow::Result<Value> {
    let members = within(REQUEST_TIMEOUT, api.members()).await.map_err(Error::Unreachable)?;
    let entries = members.iter().map(
        |member| json!({"name": member.name, "address": member.api_addr, "role": member.role, "status": member.status}),
    );
    Ok(entries.collect())
}

/// Adds every machine's processes. Returns the names of the machines of which something is missing.
pub async fn collect_machines(
    api: &Api,
    machines: Vec<MachineReport>,
    archive: &mut Archive,
) -> anyhow::Result<BTreeSet<String>> {
    let request = DebugRequest { with_log: true, log_filter: None };
    let with_logs = async |machine: MachineReport| match debug::query(api, &machine, &request).await {
        Ok(processes) => MachineReport { processes, error: None, ..machine },
        Err(error) => MachineReport { error: Some(format!("{error:#}")), ..machine },
    };
    let mut reports = stream::iter(machines).map(with_logs).buffer_unordered(MACHINES_AT_ONCE);

    let mut incomplete = BTreeSet::new();
    while let Some(machine) = reports.next().await {
        if !debug::errors(&machine).is_empty() {
            incomplete.insert(machine.name.clone());
        }
        add_machine(archive, &format!("machines/{}", component(&machine.name)), machine)?;
    }
    Ok(incomplete)
}

/// Adds a report and a log for each process.
pub fn add_machine(archive: &mut Archive, folder: &str, machine: MachineReport) -> anyhow::Result<()> {
    for error in debug::errors(&machine) {
        archive.note_missing(&error);
    }

    for mut report in machine.processes {
        let stem = format!("{folder}/{}", component(&report.process));
        archive.add_text(&format!("{stem}.log"), &std::mem::take(&mut report.log))?;
        archive.add_json(&format!("{stem}.json"), json!(report))?;
    }
    Ok(())
}
