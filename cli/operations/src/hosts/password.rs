//! Asks on the terminal for the passwords that sudo requests on the hosts.

use anyhow::{Context as _, ensure};
use nix::sys::termios::{LocalFlags, SetArg, SpecialCharacterIndices, tcgetattr, tcsetattr};
use std::fs::File;
use std::io::{Read as _, Write as _};

/// A terminal in canonical mode returns at most this much for one line (termios(3)).
const LINE_MAX_BYTES: usize = 4096;

/// Remembers the last password. Another host gets it only if the user chooses so.
#[derive(Default)]
pub struct Passwords {
    last: Option<Vec<u8>>,
}

impl Passwords {
    /// Returns a password with its newline.
    pub fn ask(&mut self, host: &str, is_retry: bool) -> anyhow::Result<Vec<u8>> {
        let terminal = File::options().read(true).write(true).open("/dev/tty").ok().context(
            "sudo needs a password, and there is no terminal to ask on; log in as root, or allow sudo without a password",
        )?;

        let last = self.last.take().filter(|_| !is_retry);
        let retry = if is_retry { "Sorry, try again.\n" } else { "" };
        let hint = if last.is_some() { " (Enter for the previous one)" } else { "" };
        let typed = read_hidden(terminal, &format!("{retry}sudo password on {host}{hint}: "))?;

        let password = last.filter(|_| typed == b"\n").unwrap_or(typed);
        self.last = Some(password.clone());
        Ok(password)
    }
}

fn read_hidden(mut terminal: File, prompt: &str) -> anyhow::Result<Vec<u8>> {
    let original = tcgetattr(&terminal).context("reading the terminal's settings")?;
    let mut hidden = original.clone();
    // Ctrl-C ends the line instead of the process, which would leave the terminal without echo.
    hidden.local_flags.remove(LocalFlags::ECHO | LocalFlags::ISIG);
    hidden.local_flags.insert(LocalFlags::ICANON);
    hidden.control_chars[SpecialCharacterIndices::VEOL as usize] =
        original.control_chars[SpecialCharacterIndices::VINTR as usize];
    tcsetattr(&terminal, SetArg::TCSAFLUSH, &hidden).context("turning off the terminal's echo")?;

    let mut line = vec![0; LINE_MAX_BYTES];
    let length = terminal.write_all(prompt.as_bytes()).and_then(|()| terminal.read(&mut line));
    tcsetattr(&terminal, SetArg::TCSANOW, &original).context("restoring the terminal's settings")?;
    terminal.write_all(b"\n")?;

    line.truncate(length.context("reading the password")?);
    ensure!(line.ends_with(b"\n"), Cancelled);
    Ok(line)
}

/// The user pressed Ctrl-C or Ctrl-D at a prompt.
#[derive(Debug)]
pub struct Cancelled;

impl std::fmt::Display for Cancelled {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the password prompt was cancelled")
    }
}
