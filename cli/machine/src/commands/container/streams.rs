//! Connects the local terminal to the standard streams of a container process.

use anyhow::Context as _;
use skiff_console::terminal::{RawMode, size};
use skiff_runtime::{ExecIo, Terminal};
use std::io::{Read as _, Write as _};
use std::process::ExitCode;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

const CHUNK_BYTES: usize = 32 << 10;

/// Converts a program's exit code to this process's.
pub fn code(code: i32) -> ExitCode {
    ExitCode::from(u8::try_from(code).unwrap_or(1))
}

/// Copies the streams until the program's output closes.
pub async fn join(mut io: ExecIo, interactive: bool, tty: bool) -> anyhow::Result<()> {
    let _raw = if interactive && tty { RawMode::enter()? } else { None };
    if let Some(terminal) = io.terminal.take() {
        tokio::spawn(follow_window(terminal));
    }
    if let Some(stdin) = io.stdin.take().filter(|_| interactive) {
        tokio::spawn(feed(stdin));
    }
    let to_stderr = |chunk: &[u8]| std::io::stderr().lock().write_all(chunk);
    let (stdout_result, stderr_result) = tokio::join!(copy(io.stdout, to_stdout), copy(io.stderr, to_stderr));
    stdout_result.and(stderr_result).context("copying the container's output")
}

fn to_stdout(chunk: &[u8]) -> std::io::Result<()> {
    let mut out = std::io::stdout().lock();
    out.write_all(chunk)?;
    out.flush()
}

async fn copy(
    reader: Option<impl AsyncRead + Unpin>,
    write: impl Fn(&[u8]) -> std::io::Result<()>,
) -> std::io::Result<()> {
    let Some(mut reader) = reader else { return Ok(()) };
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        match reader.read(&mut buffer).await? {
            0 => return Ok(()),
            count => write(&buffer[..count])?,
        }
    }
}

/// Copies stdin to the program until EOF. It reads on a separate thread, because a read cannot be cancelled and must
/// not delay exit.
pub async fn feed(mut writer: impl AsyncWrite + Unpin) {
    let (sender, mut receiver) = mpsc::channel::<Vec<u8>>(8);
    std::thread::spawn(move || {
        let mut stdin = std::io::stdin().lock();
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(count) = stdin.read(&mut buffer)
            && count > 0
            && sender.blocking_send(buffer[..count].to_vec()).is_ok()
        {}
    });

    while let Some(chunk) = receiver.recv().await {
        if writer.write_all(&chunk).await.is_err() {
            return;
        }
    }
}

/// Sends the window size now and whenever it changes.
pub async fn follow_window(terminal: Terminal) {
    let Ok(mut changes) = signal(SignalKind::window_change()) else { return };
    loop {
        if let Some((columns, rows)) = size() {
            let _ = terminal.resize(columns, rows);
        }
        if changes.recv().await.is_none() {
            return;
        }
    }
}
