//! One HTTP/1.1 request to a pod, up to the head of its response.

use super::body::{PodBody, UploadTask};
use super::connection::{Connection, IdleConnections, Input};
use super::request::{Encoder, UploadError, encode_head, upload};
use super::response::{self, Framing, Head, to_response};
use crate::request::upload::Upload;
use http::{Method, Request, Response, StatusCode};
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWriteExt as _};

/// Sends a request, of which only the body is consumed. The connection goes to `idle` after the response.
pub async fn send(
    mut connection: Box<Connection>,
    request: &mut Request<Upload>,
    idle: &Arc<IdleConnections>,
) -> io::Result<Response<PodBody>> {
    connection.output.clear();
    let (encoder, is_reusable) = encode_head(request, &mut connection.output);

    let (response, upload) = if encoder == Encoder::Length(0) {
        connection.stream.write_all(&connection.output).await?;
        connection.stream.flush().await?;
        let response = read_head(&mut connection.stream, &mut connection.input, request.method(), to_response).await?;
        (response, None)
    } else {
        Box::pin(send_with_body(&mut connection, request, encoder)).await?
    };

    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        return Ok(response.map(|_| PodBody::Upgraded(connection)));
    }
    Ok(response.map(|mut framing| {
        framing.is_reusable &= is_reusable;
        PodBody::http1(connection, framing, idle, upload)
    }))
}

pub async fn read_head<T>(
    reader: &mut (impl AsyncRead + Unpin),
    input: &mut Input,
    method: &Method,
    mut convert: impl FnMut(&Head<'_>) -> io::Result<T>,
) -> io::Result<T> {
    loop {
        let scanned_bytes = input.bytes.len();
        if poll_fn(|cx| input.poll_fill(reader, cx)).await? == 0 {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the connection closed before the response"));
        }
        if let Some(response) = response::parse(&mut input.bytes, scanned_bytes, method, &mut convert)? {
            return Ok(response);
        }
    }
}

/// Reads while it writes, because a pod may respond before it has the whole body. The upload then continues in the
/// task that this returns, independently of how fast the client reads.
async fn send_with_body(
    connection: &mut Connection,
    request: &mut Request<Upload>,
    encoder: Encoder,
) -> io::Result<(Response<Framing>, Option<UploadTask>)> {
    let stream = std::mem::replace(&mut connection.stream, Box::new(tokio::io::empty()));
    let head = std::mem::take(&mut connection.output);
    let body = request.body_mut().take();
    let progress = body.progress.clone();
    let (mut reader, mut writer) = tokio::io::split(stream);

    let mut sending = Box::pin(async move {
        match upload(&mut writer, head, body, encoder).await {
            Ok(()) => Ok(Some(writer)),
            Err(UploadError::Write) => Ok(None),
            Err(UploadError::Body(error)) => Err(error),
        }
    });

    let mut upload_result = None;
    let mut response = {
        let mut reading = std::pin::pin!(read_head(&mut reader, &mut connection.input, request.method(), to_response));
        loop {
            tokio::select! {
                biased;
                outcome = &mut sending, if upload_result.is_none() => upload_result = Some(outcome?),
                response = &mut reading => break response?,
            }
        }
    };
    if upload_result.is_none() && response.status() == StatusCode::SWITCHING_PROTOCOLS {
        upload_result = Some(sending.as_mut().await?);
    }

    let upload_task =
        upload_result.is_none().then(|| UploadTask { task: tokio::spawn(async { sending.await.map(drop) }), progress });
    connection.stream = match upload_result.flatten() {
        Some(writer) => reader.unsplit(writer),
        None => {
            // After a redirect or an error, the pod has no use for the rest.
            let expects_rest = upload_task.is_some() && response.status().is_success();
            response.body_mut().is_reusable &= expects_rest;
            Box::new(tokio::io::join(reader, tokio::io::sink()))
        }
    };
    Ok((response, upload_task))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_test_support::assert_rests;

    #[tokio::test(start_paused = true)]
    async fn a_request_rests_while_its_response_is_incomplete() {
        for received in ["", "HTTP/1.1 200 OK\r\n", "HTTP/1.1 100 Continue\r\n\r\n"] {
            let (near, mut pod) = tokio::io::duplex(256);
            pod.write_all(received.as_bytes()).await.unwrap();
            // Takes the wakeup from the end of the previous connection.
            tokio::task::yield_now().await;

            assert_rests(send(Connection::new(Box::new(near)), &mut Request::default(), &Arc::default())).await;
        }
    }
}
