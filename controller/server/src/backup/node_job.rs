//! Runs a job on a node against a repository of this server. The two bodies of one request are the connection.

use super::budget::{Budget, Stopped};
use super::worker::{STALL_MAX, wait};
use crate::state::features::Backups;
use crate::volumes::node;
use anyhow::Context as _;
use axum::body::Body;
use futures_util::StreamExt as _;
use skiff_restic::remote::{Connection, Job};
use skiff_restic::{Password, Saved, Storage};
use skiff_routes::agent::volumes::{PASSWORD, REPOSITORY_JOB};
use std::io::{self, BufWriter};
use std::sync::Arc;
use tokio::io::{AsyncWriteExt as _, DuplexStream};
use tokio_util::io::{ReaderStream, SyncIoBridge};
use tokio_util::task::AbortOnDropHandle;

const PIPE_BYTES: usize = 1 << 20;

pub(super) fn password(server: &Arc<Backups>, node: &str, scope: &str) -> anyhow::Result<Password> {
    let server = server.clone();
    let node = node.to_owned();
    let scope = scope.to_owned();
    wait(async move { node::call(&server, &node, &PASSWORD, &scope).await })?.map(Password)
}

/// Gets a password from a node, or else derives it from this server's secret.
pub(super) fn repository_password(server: &Arc<Backups>, node: Option<&str>, scope: &str) -> anyhow::Result<Password> {
    match node {
        Some(node) => password(server, node, scope),
        // The file is hidden, so that no release copies it into a backup.
        None => Ok(Password::derive(&server.options.data_dir.join("server/.backup.key"), scope)?),
    }
}

/// It blocks. A lost connection is an I/O error of the kind `ConnectionAborted`.
pub(super) fn run(
    server: &Arc<Backups>,
    node: &str,
    storage: &dyn Storage,
    password: &Password,
    job: &Job,
    budget: &Budget,
) -> anyhow::Result<Option<Saved>> {
    let (ours, theirs) = tokio::io::duplex(PIPE_BYTES);
    let relay = AbortOnDropHandle::new(tokio::spawn(relay(server.clone(), node.to_owned(), theirs, budget.clone())));

    let (input, output) = tokio::io::split(ours);
    let input = Box::new(SyncIoBridge::new(input));
    let output = Box::new(BufWriter::new(SyncIoBridge::new(output)));

    match (Connection { input, output }).serve(storage, password, job) {
        // The relay has ended, and knows why.
        Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => match wait(relay)?? {
            Ok(()) => Err(error.into()),
            Err(cause) if cause.is::<tokio::time::error::Elapsed>() || cause.is::<Stopped>() => Err(cause),
            Err(cause) => Err(io::Error::new(error.kind(), format!("{error}: {cause:#}")).into()),
        },
        served => Ok(served?),
    }
}

/// Copies in both directions until the node closes, stalls or is lost, or the budget ends. `pipe` is then closed.
async fn relay(server: Arc<Backups>, node: String, pipe: DuplexStream, budget: Budget) -> anyhow::Result<()> {
    let (mut from_server, mut to_server) = tokio::io::split(pipe);
    // The request's body outlives this task if the node is lost, so it must not own `pipe`.
    let (body, mut to_node) = tokio::io::duplex(PIPE_BYTES);
    let body = Body::from_stream(ReaderStream::with_capacity(body, PIPE_BYTES));

    let receive = async {
        let mut chunks = node::upload(&server, &node, &REPOSITORY_JOB, body).await?.into_data_stream();
        while let Some(chunk) = tokio::time::timeout(STALL_MAX, chunks.next()).await.context("the node has stalled")? {
            let chunk = chunk?;
            budget.add_received(chunk.len());
            to_server.write_all(&chunk).await?;
        }
        Ok(())
    };

    tokio::select! {
        received = node::while_alive(&server, &node, receive) => received,
        sent = tokio::io::copy(&mut from_server, &mut to_node) => Ok(sent.map(drop)?),
        stopped = budget.clone().exhausted() => Err(stopped.into()),
    }
}
