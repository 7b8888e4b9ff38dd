//! `skiff describe`: prints an object's details and events.
//!
//! Common kinds have a dedicated layout; other kinds print their fields generically.

use anyhow::bail;
use skiff_client::Api;
use skiff_console::print::print_text;
use skiff_json::Value;
use skiff_operations::connection::{ClusterArgs, query};
use skiff_operations::describe::page::Page;
use skiff_operations::describe::pages;
use skiff_operations::discovery::{Discovery, Resource};
use skiff_operations::names::resolve;
use std::process::ExitCode;

/// Show details and events of objects
#[derive(clap::Args, Debug)]
pub struct Options {
    /// TYPE, TYPE NAME..., or TYPE/NAME...
    #[arg(required = true)]
    resources: Vec<String>,
    /// Label selector to filter on
    #[arg(short = 'l', long, default_value = "")]
    selector: String,
    /// Describe the objects of all namespaces
    #[arg(short = 'A', long)]
    all_namespaces: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub async fn run(options: Options) -> anyhow::Result<ExitCode> {
    let api = options.cluster.api()?;
    let discovery = Discovery::load(&api).await?;

    let mut texts = Vec::new();
    for (resource, name) in resolve(&discovery, &options.resources)? {
        if options.all_namespaces && resource.namespaced && name.is_some() {
            bail!("an object cannot be found by name across all namespaces; pass -n NAMESPACE instead of -A");
        }

        let namespace = Some(api.namespace.as_str()).filter(|_| !options.all_namespaces);
        let path = resource.path(namespace, name.as_deref().unwrap_or_default());
        if name.is_some() {
            texts.push(text(&api, resource, &api.get(&path).await?).await?);
            continue;
        }

        let list = api.get(&format!("{path}{}", query(&[("labelSelector", &options.selector)]))).await?;
        for item in list["items"].as_array().into_iter().flatten() {
            texts.push(text(&api, resource, item).await?);
        }
    }

    if texts.is_empty() {
        bail!("no resources found in {} namespace", if options.all_namespaces { "any" } else { &api.namespace });
    }
    print_text(&texts.join("\n\n"))?;
    Ok(ExitCode::SUCCESS)
}

async fn text(api: &Api, resource: &Resource, object: &Value) -> anyhow::Result<String> {
    let mut page = Page::default();
    page.head(object);
    match resource.kind.as_str() {
        "Pod" => pages::pod(&mut page, object),
        "Node" => pages::node(&mut page, object, &pods_on_node(api, object).await?),
        "Deployment" | "ReplicaSet" => pages::workload(&mut page, object),
        "Service" => pages::service(&mut page, object, &endpoint_slices(api, object).await?),
        "Secret" => pages::secret(&mut page, object),
        _ => page.rest(object),
    }

    page.events(&object_events(api, object).await?);
    Ok(page.text())
}

fn items(mut list: Value) -> Vec<Value> {
    list["items"].as_array_mut().map(std::mem::take).unwrap_or_default()
}

async fn pods_on_node(api: &Api, node: &Value) -> anyhow::Result<Vec<Value>> {
    let fields = format!("spec.nodeName={}", node["metadata"]["name"].as_str().unwrap_or_default());
    Ok(items(api.get(&format!("/api/v1/pods{}", query(&[("fieldSelector", &fields)]))).await?))
}

async fn endpoint_slices(api: &Api, service: &Value) -> anyhow::Result<Vec<Value>> {
    let metadata = &service["metadata"];
    let labels = format!("kubernetes.io/service-name={}", metadata["name"].as_str().unwrap_or_default());
    let namespace = metadata["namespace"].as_str().unwrap_or_default();
    let path = format!(
        "/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices{}",
        query(&[("labelSelector", &labels)])
    );
    Ok(items(api.get(&path).await?))
}

/// Returns an object's events, oldest first. Events of cluster-scoped objects are in `default`.
async fn object_events(api: &Api, object: &Value) -> anyhow::Result<Vec<Value>> {
    let metadata = &object["metadata"];
    let namespace = metadata["namespace"].as_str().unwrap_or("default");
    let name = metadata["name"].as_str().unwrap_or_default();
    let fields = format!("involvedObject.name={name}");
    let path = format!("/api/v1/namespaces/{namespace}/events{}", query(&[("fieldSelector", &fields)]));
    let mut events = items(api.get(&path).await?);

    // A node's events may carry its name in place of its uid.
    events.retain(|event| {
        let involved = &event["involvedObject"];
        involved["uid"] == metadata["uid"] || involved["uid"] == metadata["name"]
    });
    events.sort_by_key(|event| event["lastTimestamp"].as_str().unwrap_or_default().to_owned());
    Ok(events)
}
