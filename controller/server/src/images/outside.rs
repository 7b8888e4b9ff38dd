//! Stores a namespace's copy of an image from another registry, so that its releases run without that registry.
//!
//! A node downloads the image with the rights of the namespace's pods. The copy is named by the digest that it has at
//! its source, although it may have fewer platforms. It is private if the download used a login, which is not stored.

use super::catalog::{self, unavailable};
use super::operations::publish_private;
use crate::ServerState;
use crate::messaging::tunnel;
use crate::state::features::Images;
use crate::state::images::{blocking, rejected};
use axum::body::to_bytes;
use axum::response::Response;
use futures_util::StreamExt as _;
use http::StatusCode;
use skiff_fleet::NodeApiError;
use skiff_images::chunks::MAX_CHUNKS_IN_FLIGHT;
use skiff_images::transfer;
use skiff_json::Value;
use skiff_proto::fleet as pb;
use skiff_routes::agent::DOWNLOAD_IMAGE;
use skiff_routes::images::Download;
use skiff_runtime::image::{Credentials, Digest, ImageName, NamedManifest};
use skiff_store::{KeyRange, RangeRequest};
use skiff_types::{base64, meta};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// A registry decides how long a download lasts, and no blob is collected meanwhile.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(3600);
const LOGINS_MAX: usize = 16;
/// Keeps the request within the node's limit for a body.
const HELD_MAX: usize = 10_000;
const ERROR_BYTES_MAX: usize = 64 << 10;

/// `login` is the deployer's Docker configuration, which is tried before the namespace's pull secrets.
pub async fn copy(
    server: &Arc<Images>,
    namespace: &str,
    name: &ImageName,
    login: String,
) -> Result<pb::ImageRecord, NodeApiError> {
    // The prefix may make the name too long.
    let family = ImageName::parse(&name.copy_in(namespace).family()).map_err(rejected)?.family();
    let configs = [vec![login.into_bytes()], pull_configs(server, namespace).await?].concat();
    let node = choose_node(server).ok_or_else(|| rejected("no node is Ready to download it; see `skiff status`"))?;

    let entering = server.images.entering.read().await;
    let download = Download {
        namespace: namespace.into(),
        reference: name.to_string(),
        docker_configs: logins_for(name, &configs),
        architectures: architectures(server),
        held: held_blobs(server, &family).await?,
    };
    let response = tokio::time::timeout(DOWNLOAD_TIMEOUT, request(server, &node, &download)).await;
    let response = response.map_err(|_| rejected("the download took more than an hour"))??;

    let is_public = response.headers().get(Download::IS_PRIVATE).is_some_and(|value| value == "false");
    let (root, mut names) = receive(server, response).await?;
    let digest = name.digest.clone().or_else(|| names.pop()?.digest);
    let digest = digest.ok_or_else(|| rejected(format!("the node {node} sent no digest")))?;

    let named = vec![(ImageName { digest: Some(digest), ..name.copy_in(namespace) }, root)];
    let mut records = publish_private(server, named, if is_public { "" } else { namespace }, entering).await?;
    records.pop().ok_or_else(|| rejected("nothing was copied"))
}

/// The Docker configurations in the pull secrets of a namespace's default ServiceAccount.
pub(crate) async fn pull_configs(server: &ServerState, namespace: &str) -> Result<Vec<Vec<u8>>, NodeApiError> {
    let account = read(server, format!("/registry/core/serviceaccounts/{namespace}/default")).await?;

    let mut configs = Vec::new();
    for reference in meta::list_at(&account, &["imagePullSecrets"]).iter().take(LOGINS_MAX) {
        let secret =
            read(server, format!("/registry/core/secrets/{namespace}/{}", meta::str_at(reference, &["name"]))).await?;
        let encoded = secret["data"][".dockerconfigjson"].as_str().or(secret["data"][".dockercfg"].as_str());
        configs.extend(encoded.and_then(base64::decode));
    }
    Ok(configs)
}

/// Returns null for a missing object.
async fn read(server: &ServerState, key: String) -> Result<Value, NodeApiError> {
    let request = RangeRequest { range: KeyRange::key(key), ..Default::default() };
    let stored = server.store.range(request).await.map_err(unavailable)?;
    let Some(pair) = stored.kvs.first() else { return Ok(Value::Null) };

    skiff_json::from_slice(&server.objects.decrypt(pair).map_err(unavailable)?).map_err(unavailable)
}

/// The node gets no password of another registry.
fn logins_for(name: &ImageName, configs: &[Vec<u8>]) -> Vec<String> {
    let logins = configs.iter().flat_map(|config| Credentials::all_from_docker_config(config, name));
    logins.take(LOGINS_MAX).map(|login| String::from_utf8_lossy(&login.to_docker_config(name)).into_owned()).collect()
}

/// Prefers this server's node, and then another server's, because the node sees the login and vouches for the content.
fn choose_node(server: &ServerState) -> Option<String> {
    let members = server.store.members();
    let view = server.view.read();
    let ready = view.nodes.iter().filter(|(_, node)| skiff_reconcile::is_node_ready(node));

    let names = ready.map(|(key, _)| key.name.clone());
    names.max_by_key(|name| (*name == server.options.name, members.iter().any(|member| member.name == *name)))
}

fn architectures(server: &ServerState) -> BTreeSet<String> {
    let view = server.view.read();
    view.nodes
        .iter()
        .filter_map(|(_, node)| node.metadata.labels.as_ref()?.get("kubernetes.io/arch").cloned())
        .collect()
}

/// The blobs of the namespace's earlier copies from this repository. It has not shown access to any other.
async fn held_blobs(server: &Images, family: &str) -> Result<BTreeSet<String>, NodeApiError> {
    let records = catalog::of(&server.store, family).await?;
    let store = server.images.store.clone();

    blocking(move || {
        let roots = records.iter().filter_map(|record| Digest::parse(&record.manifest).ok());
        let mut held = BTreeSet::new();
        for root in roots.filter(|root| store.is_complete(root)) {
            let room = HELD_MAX - held.len();
            held.extend(store.closure(&root)?.iter().take(room).map(Digest::to_string));
        }
        Ok(held)
    })
    .await
}

async fn request(server: &ServerState, node: &str, download: &Download) -> Result<Response, NodeApiError> {
    let response =
        tunnel::request(server, node, &DOWNLOAD_IMAGE, download).await.map_err(|status| rejected(&status.message))?;

    match response.status() {
        StatusCode::OK => Ok(response),
        StatusCode::NOT_FOUND => Err(rejected(format!("the node {node} runs an earlier release; run `skiff upgrade`"))),
        _ => {
            let reason = to_bytes(response.into_body(), ERROR_BYTES_MAX).await.map_err(rejected)?;
            Err(rejected(format!("on the node {node}: {}", String::from_utf8_lossy(&reason))))
        }
    }
}

/// Stores the blobs of the node's archive.
async fn receive(server: &Images, response: Response) -> Result<NamedManifest, NodeApiError> {
    let bytes = response.headers().get(Download::BYTES).and_then(|value| value.to_str().ok()?.parse().ok());
    if !server.images.store.has_space(bytes.unwrap_or_default()) {
        let name = &server.options.name;
        return Err(rejected(format!("no space is left for images on {name}; free some with `skiff image rm`")));
    }

    let (sender, chunks) = tokio::sync::mpsc::channel(MAX_CHUNKS_IN_FLIGHT);
    let mut body = response.into_body().into_data_stream();
    let forward = async move {
        while let Some(data) = body.next().await {
            if sender.send(pb::ImageChunk { data: data? }).await.is_err() {
                break;
            }
        }
        Ok::<_, axum::Error>(())
    };
    let import = transfer::read_archive(&server.images.store, chunks, |store, archive| {
        let images = store.import_blobs(archive)?;
        images.iter().try_for_each(|(root, _)| store.check(root))?;
        Ok(images)
    });

    let (forwarded, imported) = tokio::join!(forward, import);
    forwarded.map_err(rejected)?;
    imported.map_err(rejected)?.pop().ok_or_else(|| rejected("the node sent no image"))
}
