//! Updates the copies of mounted files before `restart`, because Docker's containers would see the originals.

use super::objects::{Objects, kind, template};
use super::project::{ConvertArgs, ProjectArgs};
use super::survey::Survey;
use skiff_json::Value;
use skiff_types::meta;
use std::time::Duration;

/// Nodes do not report when they have rewritten a volume, which takes them milliseconds.
const PROPAGATION: Duration = Duration::from_secs(1);

pub async fn copies(objects: &Objects, source: &ProjectArgs, services: &[String]) -> anyhow::Result<()> {
    let survey = Survey::load(objects).await?;
    let is_selected = |pod: &&Value| {
        services.is_empty()
            || super::containers::specs(pod)
                .any(|spec| services.iter().any(|name| spec["name"] == skiff_compose::dns_label(name).as_str()))
    };
    let mut mounted: Vec<_> = survey
        .live
        .iter()
        .map(template)
        .filter(is_selected)
        .flat_map(|pod| meta::list_at(pod, &["spec", "volumes"]))
        .collect();
    mounted.retain(|volume| volume.get("configMap").or(volume.get("secret")).is_some());
    if mounted.is_empty() {
        return Ok(());
    }

    let project = source.load()?;
    let mut settings = source.settings(&project, &ConvertArgs::of(services.to_vec()));
    survey.complete(&mut settings)?;
    let conversion = skiff_compose::convert(&project, &settings)?;
    anyhow::ensure!(
        conversion.record.binds == settings.record.binds,
        "the file has other bind mounts than the project"
    );

    let keys = |object: &Value| {
        ["data", "binaryData"].map(|field| {
            object[field]
                .as_object()
                .into_iter()
                .flatten()
                .map(|(key, _)| key.clone())
                .collect::<std::collections::BTreeSet<_>>()
        })
    };

    let mut is_changed = false;
    for copy in conversion.objects().filter(|object| matches!(kind(object), "ConfigMap" | "Secret")) {
        let Some(live) = survey.find(copy).filter(|_| mounted.iter().any(|volume| volume["name"] == meta::name(copy)))
        else {
            continue;
        };
        if keys(live) != keys(copy) {
            eprintln!(
                "warning: the copy {} has gained or lost files; `skiff compose up` applies that",
                meta::name(copy)
            );
        } else if live["data"] != copy["data"] || live["binaryData"] != copy["binaryData"] {
            objects.apply(copy, false).await?;
            is_changed = true;
        }
    }

    if is_changed {
        tokio::time::sleep(PROPAGATION).await;
    }
    Ok(())
}
