//! Relays a build's messages between its client and its node, and stores the image that the node sends.

use super::pod::{BuildPod, failed};
use crate::messaging::tunnel;
use crate::state::features::Images;
use anyhow::{Context as _, bail, ensure};
use axum::body::Body;
use bytes::Bytes;
use futures_util::TryStreamExt as _;
use skiff_context::frames::{self, Receiver, Sender, unexpected};
use skiff_context::messages::Message;
use skiff_images::transfer;
use skiff_oci::Digest;
use skiff_proto::fleet as pb;
use std::collections::BTreeMap;
use tokio::sync::{OwnedRwLockReadGuard, mpsc};
use tokio_util::io::StreamReader;

pub fn receiver(body: Body) -> Receiver {
    Receiver::new(Box::new(StreamReader::new(body.into_data_stream().map_err(std::io::Error::other))))
}

pub struct Session<'a> {
    pub server: &'a Images,
    pub to_client: &'a Sender,
    pub from_client: &'a mut Receiver,
    /// The client's first frame.
    pub start: Bytes,
}

/// An image that this server has, and that has no name yet.
pub struct Built {
    pub manifest: Digest,
    pub is_private: bool,
    /// Suspends the garbage collection.
    _entering: OwnedRwLockReadGuard<()>,
}

impl Session<'_> {
    pub async fn build_in(&mut self, pod: &BuildPod) -> anyhow::Result<Built> {
        let Session { server, to_client, from_client, start } = self;
        let (to_node, body) = frames::channel();
        let lost = || format!("the node {} was lost during the build; run the command again to use another", pod.node);

        let downstream = async {
            let mut frame = start.clone();
            // If the node has left, the other direction has the reason.
            while to_node.forward(frame).await.is_ok() {
                frame = from_client.receive().await.context("the client was lost")?.encoded;
            }
            std::future::pending().await
        };

        let upstream = async {
            let response =
                tunnel::upload(server, &pod.node, &pod.route, Body::from_stream(body)).await.map_err(failed)?;
            ensure!(response.status().is_success(), "the node {} responded with {}", pod.node, response.status());
            let mut from_node = receiver(response.into_body());

            let mut is_private = false;
            loop {
                let frame = from_node.receive().await.with_context(lost)?;
                match frame.message {
                    Message::Private => is_private = true,
                    Message::Failed { .. } | Message::Published(_) => bail!(unexpected(frame.message)),
                    Message::Built { manifest, blobs } => {
                        let entering = server.images.entering.clone().read_owned().await;
                        let manifest = Digest::parse(&manifest)?;
                        to_node.send(Message::Has { blobs: present_blobs(server, blobs)? }).await.with_context(lost)?;
                        store(server, manifest.clone(), &mut from_node).await.context("storing the image")?;
                        return Ok(Built { manifest, is_private, _entering: entering });
                    }
                    _ => to_client.forward(frame.encoded).await?,
                }
            }
        };

        tokio::select! {
            result = downstream => result,
            result = upstream => result,
            () = to_client.closed() => bail!("the client has left"),
        }
    }
}

/// Fails if the others do not fit.
fn present_blobs(server: &Images, blobs: BTreeMap<String, u64>) -> anyhow::Result<Vec<String>> {
    let store = &server.images.store;
    let mut present = Vec::new();
    let mut missing_bytes = 0u64;
    for (digest, bytes) in blobs {
        match store.blob_bytes(&Digest::parse(&digest)?) {
            Some(_) => present.push(digest),
            None => missing_bytes = missing_bytes.saturating_add(bytes),
        }
    }

    ensure!(
        missing_bytes == 0 || store.has_space(missing_bytes),
        "no space is left for images on {}; free some, as with `skiff image rm`",
        server.options.name
    );
    Ok(present)
}

async fn store(server: &Images, manifest: Digest, from_node: &mut Receiver) -> anyhow::Result<()> {
    let (sender, chunks) = mpsc::channel(2);
    let copy = async move {
        loop {
            let frame = from_node.receive().await?;
            match frame.message {
                Message::Data { .. } => {}
                Message::End => return Ok(()),
                other => return Err(unexpected(other)),
            }
            // The import has ended, and has its own result.
            if sender.send(pb::ImageChunk { data: frame.part()? }).await.is_err() {
                return Ok(());
            }
        }
    };
    let import = transfer::read_archive(&server.images.store, chunks, move |store, archive| {
        store.import_blobs(archive)?;
        store.check(&manifest)
    });

    let (copied, imported) = tokio::join!(copy, import);
    copied?;
    imported
}
