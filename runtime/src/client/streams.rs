//! Client-side I/O streams of exec and attach sessions: pipes or a terminal, connected directly to the container and
//! bypassing the pod's shim process.

use super::connection::Connection;
use crate::error::{Error, Result};
use crate::sys;
use crate::wire::Reply;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll, ready};
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::unix::pipe;

/// A program's output stream.
pub type Reader = Box<dyn AsyncRead + Send + Unpin>;
/// A program's input stream.
pub type Writer = Box<dyn AsyncWrite + Send + Unpin>;

/// The streams of one program. Dropping `stdin` sends EOF.
pub struct ExecIo {
    /// None when the program has no input.
    pub stdin: Option<Writer>,
    /// Standard output; includes standard error with a terminal.
    pub stdout: Option<Reader>,
    /// Standard error; `None` with a terminal.
    pub stderr: Option<Reader>,
    /// Changes the size of the terminal, if there is one.
    pub terminal: Option<Terminal>,
}

/// An exec session in a container. Dropping it kills the program, if it still runs, and every process in its session.
pub struct ExecSession {
    /// Its streams, to be taken.
    pub io: ExecIo,
    pub(super) connection: Connection,
}

impl ExecSession {
    /// Moves the streams out of the session.
    pub fn take_io(&mut self) -> ExecIo {
        std::mem::replace(&mut self.io, ExecIo { stdin: None, stdout: None, stderr: None, terminal: None })
    }

    /// Waits for the exit code: 0 to 255, or 128 + the signal number.
    pub async fn wait(&mut self) -> Result<i32> {
        loop {
            if let (Reply::Exited { code }, _) = self.connection.reply().await? {
                return Ok(code);
            }
        }
    }
}

/// The streams of a container's main process, from the time of attaching.
pub struct AttachSession {
    /// As for an exec session.
    pub io: ExecIo,
}

/// The master side of a terminal.
///
/// After a hangup, Tokio reports the descriptor as ready for good. An attempt that would block then ends the stream,
/// because waiting for readiness again would spin.
#[derive(Clone)]
pub struct Terminal(Arc<AsyncFd<OwnedFd>>);

impl Terminal {
    pub(super) fn new(master: OwnedFd) -> io::Result<Terminal> {
        sys::set_nonblocking(master.as_raw_fd())?;
        // SAFETY: the registration owns the descriptor, whose number never changes, so it cannot be closed or replaced
        // while registered.
        let registered = unsafe { AsyncFd::register(master) }?;
        Ok(Terminal(Arc::new(registered)))
    }

    /// Sets the terminal's window size.
    pub fn resize(&self, columns: u16, rows: u16) -> Result<()> {
        let size = libc::winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
        // SAFETY: the size outlives the call and has the type that TIOCSWINSZ takes.
        let result = unsafe { libc::ioctl(self.0.as_raw_fd(), libc::TIOCSWINSZ, &size) };
        sys::check(result as libc::c_long)
            .map(drop)
            .map_err(|source| Error::Io { what: "resize a terminal".into(), source })
    }
}

impl AsyncRead for Terminal {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut TaskContext<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            let mut guard = ready!(self.0.poll_read_ready(context))?;
            let has_hung_up = guard.ready().is_read_closed();
            let attempt = guard.try_io(|inner| Ok(nix::unistd::read(inner.get_ref(), buffer.initialize_unfilled())?));
            match attempt {
                Ok(Ok(count)) => {
                    buffer.advance(count);
                    return Poll::Ready(Ok(()));
                }
                // A terminal returns EIO once its slave side is closed.
                Ok(Err(error)) if error.raw_os_error() == Some(libc::EIO) => return Poll::Ready(Ok(())),
                Ok(Err(error)) => return Poll::Ready(Err(error)),
                Err(_) if has_hung_up => return Poll::Ready(Ok(())),
                Err(_) => {}
            }
        }
    }
}

impl AsyncWrite for Terminal {
    fn poll_write(self: Pin<&mut Self>, context: &mut TaskContext<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            let mut guard = ready!(self.0.poll_write_ready(context))?;
            let has_hung_up = guard.ready().is_write_closed();
            match guard.try_io(|inner| Ok(nix::unistd::write(inner.get_ref(), bytes)?)) {
                Ok(result) => return Poll::Ready(result),
                Err(_) if has_hung_up => return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
                Err(_) => {}
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut TaskContext<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut TaskContext<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl ExecIo {
    pub(super) fn of_terminal(master: OwnedFd) -> io::Result<ExecIo> {
        let terminal = Terminal::new(master)?;
        Ok(ExecIo {
            stdin: Some(Box::new(terminal.clone())),
            stdout: Some(Box::new(terminal.clone())),
            stderr: None,
            terminal: Some(terminal),
        })
    }
}

/// A pipe that the agent reads; the write end is for the helper.
pub(super) fn output() -> io::Result<(OwnedFd, Reader)> {
    let (read, write) = nix::unistd::pipe2(nix::fcntl::OFlag::O_CLOEXEC)?;
    Ok((write, Box::new(pipe::Receiver::from_owned_fd(read)?)))
}

/// A pipe into which the agent writes.
pub(super) fn input() -> io::Result<(OwnedFd, Writer)> {
    let (read, write) = nix::unistd::pipe2(nix::fcntl::OFlag::O_CLOEXEC)?;
    Ok((read, writer(write)?))
}

/// The agent's end of a pipe into a program.
pub(super) fn writer(write: OwnedFd) -> io::Result<Writer> {
    Ok(Box::new(pipe::Sender::from_owned_fd(write)?))
}

/// The descriptor is a terminal's master.
pub(super) fn is_terminal(fd: Option<&OwnedFd>) -> bool {
    // SAFETY: isatty only looks at the descriptor, which is open.
    fd.is_some_and(|fd| unsafe { libc::isatty(fd.as_raw_fd()) } == 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_test_support::{assert_rests, count_polls};
    use std::time::Duration;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    /// The master side, and the program's side, which echoes nothing.
    fn open() -> (Terminal, OwnedFd) {
        use nix::sys::termios::{SetArg, cfmakeraw, tcgetattr, tcsetattr};

        let pair = nix::pty::openpty(None, None).unwrap();
        let mut settings = tcgetattr(&pair.slave).unwrap();
        cfmakeraw(&mut settings);
        tcsetattr(&pair.slave, SetArg::TCSANOW, &settings).unwrap();
        (Terminal::new(pair.master).unwrap(), pair.slave)
    }

    #[tokio::test(start_paused = true)]
    async fn a_terminal_rests_while_its_program_neither_writes_nor_reads() {
        let (mut terminal, _program) = open();
        assert_rests(terminal.read_u8()).await;

        // The kernel moves the input on in a few steps.
        let polled = count_polls(Duration::from_secs(3600), terminal.write_all(&vec![b'x'; 1 << 20])).await;
        assert!(polled.output.is_none() && polled.polls < 100, "{polled:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn unread_input_fails_once_the_program_has_closed_its_terminal() {
        let (mut terminal, program) = open();
        drop(program);

        // This waits for the hangup. A process that another test forks may hold the program's side for a moment.
        assert_eq!(terminal.read(&mut [0]).await.unwrap(), 0);

        let polled = count_polls(Duration::from_secs(3600), terminal.write_all(&vec![b'x'; 1 << 20])).await;
        assert!(matches!(polled.output, Some(Err(_))), "{polled:?}");
    }
}
