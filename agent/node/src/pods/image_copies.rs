//! Downloads an image that a server will store for a namespace.
//!
//! A node does this, and not the server, so that the download has exactly the network access, mirrors and credential
//! providers of a pull for that namespace's pods.

use super::images::ClusterImages;
use crate::context::Agent;
use crate::serve::Serve as _;
use anyhow::Context as _;
use axum::Router;
use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::stream;
use http::StatusCode;
use skiff_images::transfer;
use skiff_oci::destination::on_behalf_of;
use skiff_pods::ImageSource as _;
use skiff_routes::agent::DOWNLOAD_IMAGE;
use skiff_routes::images::Download;
use skiff_runtime::ImageStore;
use skiff_runtime::image::{Credentials, Digest, ImageCopy, ImageName, architecture};
use std::collections::BTreeSet;
use std::convert::Infallible;

pub fn routes(agent: &'static Agent) -> Router {
    let handle = move |body: Bytes| async move {
        download(agent, &body).await.map_err(|error| (StatusCode::CONFLICT, error.to_string()))
    };
    Router::new().serve(&DOWNLOAD_IMAGE, handle)
}

async fn download(agent: &'static Agent, body: &[u8]) -> anyhow::Result<Response> {
    let request: Download = skiff_json::from_slice(body).context("the request is malformed")?;
    let store = agent.runtime.images();
    let held: BTreeSet<_> = request.held.iter().filter_map(|text| Digest::parse(text).ok()).collect();

    let source = ClusterImages::new(store.clone(), agent.link.clone(), agent.options.node.clone());
    let filter = source.destination_filter(&request.namespace);
    let (copy, is_private) = on_behalf_of(filter, with_any_login(store, &request, &held)).await?;

    let head = Response::builder()
        .header(Download::IS_PRIVATE, is_private.to_string())
        .header(Download::BYTES, copy.store.summary(&copy.root, None)?.size_bytes);
    let chunks = transfer::send_packed(&copy.store, copy.root.clone(), copy.name.to_string(), held);
    // The stream owns the files until they are sent.
    let archive = stream::unfold((chunks, copy), |(mut chunks, copy)| async move {
        let chunk = chunks.recv().await?;
        Some((Ok::<_, Infallible>(chunk.data), (chunks, copy)))
    });
    Ok(head.body(Body::from_stream(archive))?)
}

/// Tries the logins in order, and then none. Also returns whether a login was used.
async fn with_any_login(
    store: &ImageStore,
    request: &Download,
    held: &BTreeSet<Digest>,
) -> anyhow::Result<(ImageCopy, bool)> {
    let name = ImageName::parse(&request.reference)?;
    let mut architectures = Vec::from_iter(BTreeSet::from(["amd64", "arm64", architecture()]));
    architectures.retain(|known| *known == architecture() || request.architectures.contains(*known));

    let mut first_error = None;
    for config in &request.docker_configs {
        let Some(login) = Credentials::from_docker_config(config.as_bytes(), &name) else { continue };
        match store.copy_from_registry(&name, Some(&login), &architectures, held).await {
            Ok(copy) => return Ok((copy, true)),
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }

    let copy = store.copy_from_registry(&name, None, &architectures, held).await;
    Ok((copy.map_err(|error| first_error.unwrap_or(error))?, false))
}
