//! Serves logs, exec, attach and port-forward for local pods, over gRPC streams that the agent opens at a server's
//! request.

use crate::context::Agent;
use crate::kubelet::{Kubelet, connect};
use bytes::Bytes;
use skiff_client::grpc;
use skiff_daemon::tasks::TaskResult;
use skiff_json::{Value, json};
use skiff_pods::{ExecRequest, ExecStream, LogRange, LogRequest, Output, PodDirectory};
use skiff_proto::fleet as pb;
use skiff_routes::exec::StreamError;
use skiff_volumes::VolumeManager;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Streaming;
use tonic::transport::Channel;
use tracing::Instrument as _;

const STDIN: u32 = 0;
const STDOUT: u32 = 1;
const STDERR: u32 = 2;
const STATUS: u32 = 3;
const RESIZE: u32 = 4;
const CLOSE: u32 = 255;
/// How long a TTY exec waits for the client's initial window size.
const WINDOW_WAIT_MAX: Duration = Duration::from_millis(300);
/// Maximum frame size of a forwarded port.
const CHUNK_BYTES: usize = 32 << 10;
/// The administration API carries whole volumes.
const ADMIN_CHUNK_BYTES: usize = 128 << 10;
/// Output that waits for a slow client. Servers limit the number of streams, and this limits the size of each.
const QUEUED_FRAMES: usize = 2;

/// Active streams, by call ID.
type ActiveStreams = HashMap<String, CancellationToken>;

/// Serves each call in a separate task until it completes or the server cancels it.
pub async fn serve(agent: &Agent, kubelet: Kubelet, admin: axum::Router) -> TaskResult {
    let mut calls = agent.link.calls().await;
    let mut active_streams = ActiveStreams::new();
    let mut tasks = JoinSet::new();

    loop {
        let (channel, call) = tokio::select! {
            call = calls.recv() => match call {
                Some(call) => call,
                None => return Ok(()),
            },
            Some(joined) = tasks.join_next() => {
                if let Ok(Some(id)) = joined {
                    active_streams.remove(&id);
                }
                continue;
            }
        };

        if call.over {
            // Dropping the stream closes the program's stdin, or kills it if it has a terminal.
            if let Some(token) = active_streams.remove(&call.id) {
                token.cancel();
            }
            continue;
        }

        let kubelet = kubelet.clone();
        let token = CancellationToken::new();
        let id = call.id.clone();
        active_streams.insert(id.clone(), token.clone());

        let span = call_span(&call);
        let serving = serve_call(channel, call, kubelet, agent.mounts.clone(), admin.clone());
        let task = async move {
            tracing::debug!("stream opened");
            if let Some(Err(error)) = token.run_until_cancelled(serving).await {
                tracing::debug!("stream failed: {error:#}");
            }
            Some(id)
        };
        tasks.spawn(task.instrument(span));
    }
}

/// Names a call and its pod. A command may hold secrets, and is left out.
fn call_span(call: &pb::Call) -> tracing::Span {
    use pb::call::Kind;
    let (kind, namespace, name) = match &call.kind {
        Some(Kind::Logs(request)) => ("logs", &request.namespace, &request.pod),
        Some(Kind::Exec(request)) => ("exec", &request.namespace, &request.pod),
        Some(Kind::Attach(request)) => ("attach", &request.namespace, &request.pod),
        Some(Kind::PortForward(request)) => ("port-forward", &request.namespace, &request.pod),
        Some(Kind::Driver(driver)) => return tracing::debug_span!("call", kind = "csi", driver),
        Some(Kind::Http(_)) => return tracing::debug_span!("call", kind = "kubelet"),
        Some(Kind::Admin(_)) => return tracing::debug_span!("call", kind = "admin"),
        None => return tracing::debug_span!("call"),
    };
    tracing::debug_span!("call", kind, pod = %format_args!("{namespace}/{name}"))
}

async fn serve_call(
    channel: Channel,
    call: pb::Call,
    kubelet: Kubelet,
    mounts: Arc<VolumeManager>,
    admin: axum::Router,
) -> anyhow::Result<()> {
    let pods = kubelet.pods().clone();
    let (sender, outgoing) = mpsc::channel(QUEUED_FRAMES);
    sender.send(pb::Frame { id: call.id, ..Default::default() }).await?;
    let mut incoming = grpc::client(channel).attach(ReceiverStream::new(outgoing)).await?.into_inner();

    let result = match call.kind {
        Some(pb::call::Kind::Logs(request)) => logs(&pods, request, &sender, &mut incoming).await,
        Some(pb::call::Kind::Exec(request)) => exec(&pods, &request, &sender, &mut incoming).await,
        Some(pb::call::Kind::Attach(request)) => match pods.attach(&exec_request(&request, None)).await {
            Ok(stream) => run(stream, None, request.tty, &sender, &mut incoming).await,
            Err(error) => Err(error),
        },
        Some(pb::call::Kind::PortForward(request)) => forward(&pods, request, &sender, &mut incoming).await,
        Some(pb::call::Kind::Http(_)) => {
            relay(connect(kubelet.routes(), 2 * CHUNK_BYTES), CHUNK_BYTES, &sender, &mut incoming).await;
            Ok(())
        }
        Some(pb::call::Kind::Admin(_)) => {
            relay(connect(admin, 2 * ADMIN_CHUNK_BYTES), ADMIN_CHUNK_BYTES, &sender, &mut incoming).await;
            Ok(())
        }
        Some(pb::call::Kind::Driver(name)) => {
            relay(mounts.connect(&name).await?, CHUNK_BYTES, &sender, &mut incoming).await;
            Ok(())
        }
        None => Err(StreamError::Unsupported),
    };
    if let Err(error) = result {
        let _ = sender.send(frame(STATUS, failure_status(&error.to_string()).to_string())).await;
    }

    // Close the sending half and wait for the server to close the other once its client has read everything. Dropping
    // the stream earlier would discard data in flight.
    drop(sender);
    while let Ok(Some(_)) = incoming.message().await {}
    Ok(())
}

fn frame(channel: u32, data: impl Into<Bytes>) -> pb::Frame {
    pb::Frame { id: String::new(), channel, data: data.into() }
}

async fn logs(
    pods: &PodDirectory,
    request: pb::Logs,
    sender: &mpsc::Sender<pb::Frame>,
    incoming: &mut Streaming<pb::Frame>,
) -> Result<(), StreamError> {
    let since: Option<jiff::Timestamp> = request.since_time.parse().ok();
    let mut lines = pods.logs(&LogRequest {
        namespace: request.namespace,
        name: request.pod,
        container: request.container,
        previous: request.previous,
        range: LogRange {
            tail_lines: usize::try_from(request.tail_lines).ok(),
            since_ms: since.and_then(|time| u64::try_from(time.as_millisecond()).ok()),
            limit_bytes: u64::try_from(request.limit_bytes).ok().filter(|bytes| *bytes > 0),
            timestamps: request.timestamps,
            follow: request.follow,
        },
    })?;

    loop {
        tokio::select! {
            line = lines.recv() => match line {
                Some(Ok(bytes)) => {
                    if sender.send(frame(STDOUT, bytes)).await.is_err() {
                        return Ok(());
                    }
                }
                Some(Err(error)) => return Err(StreamError::ReadLog(error.to_string())),
                None => return Ok(()),
            },
            // The client disconnected.
            message = incoming.message() => if !matches!(message, Ok(Some(_))) { return Ok(()) },
        }
    }
}

fn exec_request(request: &pb::Exec, window: Option<(u16, u16)>) -> ExecRequest {
    ExecRequest {
        namespace: request.namespace.clone(),
        name: request.pod.clone(),
        container: request.container.clone(),
        command: request.command.clone(),
        stdin: request.stdin,
        tty: request.tty,
        window,
    }
}

/// Starts the program. Its terminal has the right size from the start if the client sends the size first.
async fn exec(
    pods: &PodDirectory,
    request: &pb::Exec,
    sender: &mpsc::Sender<pb::Frame>,
    incoming: &mut Streaming<pb::Frame>,
) -> Result<(), StreamError> {
    let mut first = None;
    if request.tty
        && let Ok(message) = tokio::time::timeout(WINDOW_WAIT_MAX, incoming.message()).await
    {
        // The client disconnected before the program started.
        let Ok(Some(frame)) = message else { return Ok(()) };
        first = Some(frame);
    }

    let window = first.as_ref().filter(|frame| frame.channel == RESIZE).and_then(|frame| size(&frame.data));
    let stream = pods.exec(&exec_request(request, window)).await?;
    run(stream, first, request.tty, sender, incoming).await
}

/// Connects a program to the stream until it has exited and its output is drained, or the client disconnects. `first`
/// is a frame that was already received.
async fn run(
    stream: ExecStream,
    first: Option<pb::Frame>,
    tty: bool,
    sender: &mpsc::Sender<pb::Frame>,
    incoming: &mut Streaming<pb::Frame>,
) -> Result<(), StreamError> {
    let ExecStream { stdin, mut output, resize, exit, cancel_guard: _cancel_guard } = stream;

    // The directions are independent, so output flows even if the program does not read its input.
    let copy_output = async {
        while let Some(chunk) = output.recv().await {
            let output_frame = match chunk {
                Output::Stdout(bytes) => frame(STDOUT, bytes),
                Output::Stderr(bytes) => frame(if tty { STDOUT } else { STDERR }, bytes),
            };
            if sender.send(output_frame).await.is_err() {
                return None;
            }
        }
        exit.await.ok()
    };

    let copy_input = async {
        let mut stdin = stdin;
        let mut first = first;
        loop {
            let input = match first.take() {
                Some(frame) => frame,
                None => match incoming.message().await {
                    Ok(Some(frame)) => frame,
                    // The server dropped the stream.
                    _ => return None,
                },
            };

            match input.channel {
                STDIN => {
                    if let Some(stdin_sender) = &stdin
                        && stdin_sender.send(input.data).await.is_err()
                    {
                        stdin = None;
                    }
                }
                RESIZE => {
                    if let Some(size) = size(&input.data) {
                        let _ = resize.send(size).await;
                    }
                }
                // The client has disconnected, and all of its input preceded this frame.
                CLOSE if input.data.first().is_some_and(|channel| u32::from(*channel) == STDOUT) => return None,
                CLOSE if input.data.first().is_none_or(|channel| u32::from(*channel) == STDIN) => stdin = None,
                _ => {}
            }
        }
    };

    let Some(exit) = (tokio::select! { exit = copy_output => exit, disconnected = copy_input => disconnected }) else {
        return Ok(());
    };
    let code = exit?;
    let _ = sender.send(frame(STATUS, exit_status(code).to_string())).await;
    Ok(())
}

/// Builds the Status for a program's exit code.
fn exit_status(code: i32) -> Value {
    if code == 0 {
        return json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success"});
    }
    json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure", "reason": "NonZeroExitCode",
        "message": format!("command terminated with non-zero exit code: exit status {code}"),
        "details": {"causes": [{"reason": "ExitCode", "message": code.to_string()}]}})
}

/// Builds the Status for a failure without an exit code. The cause is always in `details`, where the Python client
/// expects it.
fn failure_status(message: &str) -> Value {
    json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure", "reason": "InternalError",
        "message": message, "details": {"causes": [{"message": message}]}, "code": 500})
}

/// Parses `{"Width":80,"Height":24}` into columns and rows.
fn size(data: &[u8]) -> Option<(u16, u16)> {
    let size: skiff_json::Value = skiff_json::from_slice(data).ok()?;
    Some((size["Width"].as_u64()?.try_into().ok()?, size["Height"].as_u64()?.try_into().ok()?))
}

async fn forward(
    pods: &PodDirectory,
    request: pb::PortForward,
    sender: &mpsc::Sender<pb::Frame>,
    incoming: &mut Streaming<pb::Frame>,
) -> Result<(), StreamError> {
    let port = u16::try_from(request.port).map_err(|_| StreamError::InvalidPort(request.port))?;
    relay(pods.port_forward(&request.namespace, &request.pod, port).await?, CHUNK_BYTES, sender, incoming).await;
    Ok(())
}

/// Copies bytes in both directions until one side closes.
async fn relay<C>(
    connection: C,
    chunk_bytes: usize,
    sender: &mpsc::Sender<pb::Frame>,
    incoming: &mut Streaming<pb::Frame>,
) where
    C: AsyncRead + AsyncWrite,
{
    let (mut reader, mut writer) = tokio::io::split(connection);

    let copy_output = async {
        let mut buffer = vec![0; chunk_bytes];
        loop {
            match reader.read(&mut buffer).await {
                // Treat a reset as EOF. Reporting an error would make kubectl abort its other connections too.
                Ok(0) | Err(_) => return,
                Ok(count) => {
                    if sender.send(frame(STDIN, Bytes::copy_from_slice(&buffer[..count]))).await.is_err() {
                        return;
                    }
                }
            }
        }
    };

    let copy_input = async {
        while let Ok(Some(input)) = incoming.message().await {
            if input.channel == CLOSE {
                let _ = writer.shutdown().await;
            } else if writer.write_all(&input.data).await.is_err() {
                // The peer has stopped reading, but its output must still be forwarded.
                return std::future::pending().await;
            }
        }
    };

    tokio::select! { () = copy_output => {}, () = copy_input => {} }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn builds_final_status() {
        let check = |status: Value, result: &str, reason: &str, cause: &str| {
            assert_eq!(status["status"], result);
            assert_eq!(status["reason"].as_str().unwrap_or_default(), reason);
            let causes = status.pointer("/details/causes/0/message").and_then(Value::as_str);
            assert_eq!(causes.unwrap_or_default(), cause, "{status}");
        };

        check(exit_status(0), "Success", "", "");
        check(exit_status(7), "Failure", "NonZeroExitCode", "7");
        check(
            failure_status("exec: \"x\": executable file not found in $PATH"),
            "Failure",
            "InternalError",
            "exec: \"x\": executable file not found in $PATH",
        );
    }
}
