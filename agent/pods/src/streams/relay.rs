//! Copies exec and attach data between a container process's standard streams and the client, with one task per
//! direction.
//!
//! Queues are bounded, so a slow client applies backpressure and loses nothing. When the client disconnects, the
//! process still gets the input already received, then EOF.

use bytes::Bytes;
use futures_util::FutureExt;
use skiff_routes::exec::StreamError;
use skiff_runtime::{ExecIo, Terminal};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio_util::sync::{CancellationToken, DropGuard};

/// Queue length. Together with the chunk size, it bounds memory per direction.
const QUEUE_MAX: usize = 8;
const CHUNK_BYTES: usize = 32 * 1024;
/// How long a process may take to read the input of a disconnected client.
const DELIVERY_MAX: Duration = Duration::from_secs(300);
/// Only this many deliveries at a time may exceed [`DELIVERY_MIN`], because no connection limit bounds them.
const DELIVERIES_MAX: usize = 64;
const DELIVERY_MIN: Duration = Duration::from_secs(5);
/// Output discarded after the client disconnects. The pipe is then closed, and the writer gets SIGPIPE.
const DISCARDED_BYTES_MAX: usize = 16 << 20;
/// How long an attached client still receives output after closing its input.
const DETACH_AFTER: Duration = Duration::from_millis(500);

type Reader = Box<dyn AsyncRead + Send + Unpin>;
type Writer = Box<dyn AsyncWrite + Send + Unpin>;

/// A chunk of process output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    Stdout(Bytes),
    Stderr(Bytes),
}

/// A client session with a process. Dropping it closes stdin, kills an exec that has a terminal, and detaches from an
/// attach.
pub struct ExecStream {
    /// Standard input, if requested. Dropping it sends EOF.
    pub stdin: Option<mpsc::Sender<Bytes>>,
    /// Stdout and stderr, until both close. As in other runtimes, a background process holds them open. Output is never
    /// truncated for a slow reader.
    pub output: mpsc::Receiver<Output>,
    /// Terminal resizes, as columns and rows.
    pub resize: mpsc::Sender<(u16, u16)>,
    /// The exit code. It can arrive before all output is read, so read the output first.
    pub exit: oneshot::Receiver<Result<i32, StreamError>>,
    /// Cancels the relay tasks on drop.
    pub cancel_guard: DropGuard,
}

/// The other end of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Peer {
    /// An exec. Without a terminal, it continues after the client disconnects.
    Exec,
    /// A container whose stdin closes with this client's.
    AttachOnce,
    /// A container whose stdin stays open. As in containerd, EOF from the client detaches.
    Attach,
}

/// Starts the tasks; `disconnected` is cancelled when the stream is dropped.
pub fn connect(
    io: ExecIo,
    stdin: bool,
    exit: oneshot::Receiver<Result<i32, StreamError>>,
    disconnected: CancellationToken,
    peer: Peer,
) -> ExecStream {
    let (sender, output) = mpsc::channel(QUEUE_MAX);
    let detached =
        if peer == Peer::Exec && io.terminal.is_none() { CancellationToken::new() } else { disconnected.child_token() };

    if let Some(stdout) = io.stdout {
        tokio::spawn(detached.clone().run_until_cancelled_owned(copy_output(stdout, sender.clone(), Output::Stdout)));
    }
    if let Some(stderr) = io.stderr {
        tokio::spawn(detached.clone().run_until_cancelled_owned(copy_output(stderr, sender, Output::Stderr)));
    }

    let input = io.stdin.filter(|_| stdin).map(|writer| {
        let (sender, receiver) = mpsc::channel(QUEUE_MAX);
        let disconnected = disconnected.clone();
        tokio::spawn(async move {
            let deadline = disconnected.cancelled().then(|()| delivery_deadline());
            tokio::select! { () = copy_input(writer, receiver) => {}, () = deadline => {} }
            if peer == Peer::Attach {
                tokio::time::sleep(DETACH_AFTER).await;
                detached.cancel();
            }
        });
        sender
    });

    let (resize, sizes) = mpsc::channel(QUEUE_MAX);
    if let Some(terminal) = io.terminal {
        tokio::spawn(disconnected.clone().run_until_cancelled_owned(apply_resizes(terminal, sizes)));
    }
    ExecStream { stdin: input, output, resize, exit, cancel_guard: disconnected.drop_guard() }
}

/// Waits for as long as a disconnected client's input may be buffered.
async fn delivery_deadline() {
    static DELIVERIES: Semaphore = Semaphore::const_new(DELIVERIES_MAX);
    tokio::time::sleep(DELIVERY_MIN).await;
    if let Ok(_permit) = DELIVERIES.try_acquire() {
        tokio::time::sleep(DELIVERY_MAX - DELIVERY_MIN).await;
    }
}

async fn copy_output(mut reader: Reader, sender: mpsc::Sender<Output>, wrap: fn(Bytes) -> Output) {
    let mut chunk = vec![0u8; CHUNK_BYTES];
    let mut discarded = 0;
    while discarded < DISCARDED_BYTES_MAX
        && let Ok(count @ 1..) = reader.read(&mut chunk).await
    {
        if sender.send(wrap(Bytes::copy_from_slice(&chunk[..count]))).await.is_err() {
            discarded += count;
        }
    }
}

/// Writes the process's input until the channel or the pipe closes.
async fn copy_input(mut writer: Writer, mut receiver: mpsc::Receiver<Bytes>) {
    while let Some(bytes) = receiver.recv().await {
        if writer.write_all(&bytes).await.is_err() {
            return;
        }
    }
}

async fn apply_resizes(terminal: Terminal, mut sizes: mpsc::Receiver<(u16, u16)>) {
    while let Some((columns, rows)) = sizes.recv().await {
        let _ = terminal.resize(columns, rows);
    }
}
