//! `skiff compose images`: the images that the project's containers run.

use super::containers::{self, Container, specs};
use super::images::{ClusterImages, cluster_images};
use super::objects::Objects;
use super::ps::{self, FormatArgs};
use jiff::Timestamp;
use serde::Serialize;
use skiff_compose::pins::without_digest;
use skiff_console::units::{coarse_duration, decimal_bytes};
use skiff_json::Value;
use skiff_types::compose::{IMAGE_IDS, value_of};
use skiff_types::meta;

const SHORT_ID_LENGTH: usize = 12;
const UNKNOWN: &str = "N/A";

/// List the images of the project's containers
#[derive(clap::Args, Debug)]
#[command(mut_arg("quiet", |arg| arg.help("Print only the image IDs")))]
pub struct ImagesArgs {
    /// Only these services
    pub services: Vec<String>,
    #[command(flatten)]
    output: FormatArgs,
}

/// With Docker's keys.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Row {
    #[serde(rename = "ID")]
    id: String,
    container_name: String,
    repository: String,
    tag: String,
    platform: Option<String>,
    size: Option<u64>,
    created: Option<String>,
}

/// The repository as the file has it, and the tag, which is empty for a digest alone.
fn split_name(image: &str) -> (&str, &str) {
    let name = without_digest(image);
    let implied_tag = if name == image { "latest" } else { "" };
    name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).unwrap_or((name, implied_tag))
}

impl Row {
    fn of(container: &Container, stored: &ClusterImages, nodes: &[Value]) -> Row {
        let pod = &container.pod;
        let spec = specs(pod).find(|spec| spec["name"] == container.service.as_str()).unwrap_or(&Value::Null);
        let (repository, tag) = split_name(meta::str_at(spec, &["image"]));

        let started = meta::str_at(container.status(), &["imageID"]);
        let recorded = meta::annotation(pod, IMAGE_IDS).and_then(|ids| value_of(ids, &container.service));
        let id = recorded.or(started.rsplit('@').next()).unwrap_or_default();
        let record = stored.with_id(id);

        // Nodes list only their largest images.
        let node = nodes.iter().find(|node| pod["spec"]["nodeName"] == meta::name(node));
        let mut on_node = node.into_iter().flat_map(|node| meta::list_at(node, &["status", "images"]));
        let on_node = on_node.find(|image| meta::list_at(image, &["names"]).iter().any(|name| *name == started));

        Row {
            id: id.into(),
            container_name: container.name(),
            repository: repository.into(),
            tag: tag.into(),
            platform: node.and_then(|node| meta::label(node, "kubernetes.io/arch")).map(|arch| format!("linux/{arch}")),
            size: record.map(|record| record.size).or_else(|| on_node?["sizeBytes"].as_u64()),
            created: record.map(|record| record.created.clone()).filter(|time| !time.is_empty()),
        }
    }

    fn bare_id(&self) -> String {
        self.id.rsplit(':').next().unwrap_or_default().into()
    }

    fn cells(&self) -> [String; 7] {
        let or_unknown = |text: Option<String>| text.filter(|text| !text.is_empty()).unwrap_or(UNKNOWN.into());
        let created = self.created.as_ref().and_then(|time| time.parse::<Timestamp>().ok());
        let age_ms = created.and_then(|time| u64::try_from(Timestamp::now().duration_since(time).as_millis()).ok());

        [
            self.container_name.clone(),
            self.repository.clone(),
            if self.tag.is_empty() { "<none>".into() } else { self.tag.clone() },
            or_unknown(self.platform.clone()),
            or_unknown(Some(self.bare_id().chars().take(SHORT_ID_LENGTH).collect())),
            or_unknown(self.size.map(|bytes| decimal_bytes(bytes).replace(' ', ""))),
            or_unknown(age_ms.map(|ms| format!("{} ago", coarse_duration(ms)))),
        ]
    }
}

pub async fn run(objects: &Objects, args: &ImagesArgs) -> anyhow::Result<()> {
    let (containers, nodes) =
        tokio::try_join!(containers::with_stopped(objects, &args.services), objects.in_cluster("Node", ""))?;
    let stored = cluster_images(objects).await;

    let mut rows: Vec<_> = containers.iter().map(|container| Row::of(container, &stored, &nodes)).collect();
    rows.sort_by(|a, b| a.container_name.cmp(&b.container_name));

    let ids: Vec<_> = rows.iter().map(Row::bare_id).filter(|id| !id.is_empty()).collect();
    let header = ["CONTAINER", "REPOSITORY", "TAG", "PLATFORM", "IMAGE ID", "SIZE", "CREATED"];
    args.output.print(&rows, ids.iter(), ps::table(header, rows.iter().map(Row::cells)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_registrys_port_and_a_pin_are_no_tag() {
        for (image, expected) in [
            ("nginx", ("nginx", "latest")),
            ("nginx:1@sha256:1", ("nginx", "1")),
            ("localhost:5000/web", ("localhost:5000/web", "latest")),
            ("localhost:5000/web@sha256:1", ("localhost:5000/web", "")),
        ] {
            assert_eq!(split_name(image), expected);
        }
    }
}
