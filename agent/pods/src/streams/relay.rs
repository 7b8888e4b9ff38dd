//! Between a program's descriptors and a client's channels, each direction in a task of its own.
//!
//! Every queue is bounded and a full one is waited for, so that a slow client slows the program down and loses nothing. When the client leaves, the
//! program still gets the input that was received, and then the end of its input.

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use skiff_runtime::{ExecIo, Terminal};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio_util::sync::{CancellationToken, DropGuard};

/// Chunks on their way; with their size the most that a slow client holds in each direction.
const QUEUE_MAX: usize = 8;
const CHUNK_BYTES: usize = 32 * 1024;
/// How long a program may take to read the input of a client that has left.
const DELIVERY_MAX: Duration = Duration::from_secs(300);
/// Only this many deliveries at a time may take longer than [`DELIVERY_MIN`]: no connection limit bounds them.
const DELIVERIES_MAX: usize = 64;
const DELIVERY_MIN: Duration = Duration::from_secs(5);
/// Output that is discarded after the client has left. Then the pipe is closed, and an endless writer gets SIGPIPE.
const DISCARDED_BYTES_MAX: usize = 16 << 20;
/// How long an attached client still gets output after its input has ended.
const DETACH_AFTER: Duration = Duration::from_millis(500);

type Reader = Box<dyn AsyncRead + Send + Unpin>;
type Writer = Box<dyn AsyncWrite + Send + Unpin>;

/// Bytes out of a program.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Its output.
    Stdout(Bytes),
    /// Its errors.
    Stderr(Bytes),
}

/// A program with a client. Dropping it closes stdin, kills an exec that has a terminal, and detaches from an attach.
pub struct ExecStream {
    /// Input; dropping it is the end of input. None when there is none.
    pub stdin: Option<mpsc::Sender<Bytes>>,
    /// Output and errors, until both ended. As with other container runtimes a program that was left in the background
    /// keeps them open; what was written is never cut off, however slowly it is read.
    pub output: mpsc::Receiver<Output>,
    /// New sizes of the terminal: columns, rows.
    pub resize: mpsc::Sender<(u16, u16)>,
    /// The exit code. It may be there before all output has been read: read the output first.
    pub exit: oneshot::Receiver<Result<i32, String>>,
    /// The client's interest; the tasks behind the channels end with it.
    pub interest: DropGuard,
}

/// What a stream is connected to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Peer {
    /// An exec. Without a terminal it goes on after the client has left.
    Exec,
    /// A container whose stdin closes with this client's.
    AttachOnce,
    /// A container whose stdin stays open. The end of the client's input detaches, as with containerd.
    Attach,
}

/// Starts the tasks; `gone` is cancelled when the stream is dropped.
pub fn connect(
    io: ExecIo,
    stdin: bool,
    exit: oneshot::Receiver<Result<i32, String>>,
    gone: CancellationToken,
    peer: Peer,
) -> ExecStream {
    let (sender, output) = mpsc::channel(QUEUE_MAX);
    let detached =
        if peer == Peer::Exec && io.terminal.is_none() { CancellationToken::new() } else { gone.child_token() };
    if let Some(stdout) = io.stdout {
        tokio::spawn(detached.clone().run_until_cancelled_owned(pump(stdout, sender.clone(), Output::Stdout)));
    }
    if let Some(stderr) = io.stderr {
        tokio::spawn(detached.clone().run_until_cancelled_owned(pump(stderr, sender, Output::Stderr)));
    }
    let input = io.stdin.filter(|_| stdin).map(|writer| {
        let ((sender, receiver), gone) = (mpsc::channel(QUEUE_MAX), gone.clone());
        tokio::spawn(async move {
            let given_up = gone.cancelled().then(|()| delivery_deadline());
            tokio::select! { () = feed(writer, receiver) => {}, () = given_up => {} }
            if peer == Peer::Attach {
                tokio::time::sleep(DETACH_AFTER).await;
                detached.cancel();
            }
        });
        sender
    });
    let (resize, sizes) = mpsc::channel(QUEUE_MAX);
    if let Some(terminal) = io.terminal {
        tokio::spawn(gone.clone().run_until_cancelled_owned(follow_window(terminal, sizes)));
    }
    ExecStream { stdin: input, output, resize, exit, interest: gone.drop_guard() }
}

/// Waits for as long as the input of a client that has left may be held in memory.
async fn delivery_deadline() {
    static DELIVERIES: Semaphore = Semaphore::const_new(DELIVERIES_MAX);
    tokio::time::sleep(DELIVERY_MIN).await;
    if let Ok(_slot) = DELIVERIES.try_acquire() {
        tokio::time::sleep(DELIVERY_MAX - DELIVERY_MIN).await;
    }
}

async fn pump(mut reader: Reader, sender: mpsc::Sender<Output>, wrap: fn(Bytes) -> Output) {
    let (mut chunk, mut discarded) = (vec![0u8; CHUNK_BYTES], 0);
    while discarded < DISCARDED_BYTES_MAX
        && let Ok(count @ 1..) = reader.read(&mut chunk).await
    {
        if sender.send(wrap(Bytes::copy_from_slice(&chunk[..count]))).await.is_err() {
            discarded += count;
        }
    }
}

/// The program's input; it ends when the channel does, or when the program reads no more.
async fn feed(mut writer: Writer, mut receiver: mpsc::Receiver<Bytes>) {
    while let Some(bytes) = receiver.recv().await {
        if writer.write_all(&bytes).await.is_err() {
            return;
        }
    }
}

async fn follow_window(terminal: Terminal, mut sizes: mpsc::Receiver<(u16, u16)>) {
    while let Some((columns, rows)) = sizes.recv().await {
        let _ = terminal.resize(columns, rows);
    }
}
