//! Local terminal handling for interactive commands: raw mode and window size.

use anyhow::Context as _;
use nix::sys::termios::{SetArg, Termios, cfmakeraw, tcgetattr, tcsetattr};
use std::io::{IsTerminal as _, stdin};

/// Holds the terminal in raw mode and restores it on drop.
pub struct RawMode {
    original: Termios,
}

impl RawMode {
    /// Returns `None` if stdin is not a terminal.
    pub fn enter() -> anyhow::Result<Option<RawMode>> {
        if !stdin().is_terminal() {
            return Ok(None);
        }
        let original = tcgetattr(stdin()).context("reading the terminal's settings")?;
        let mut raw = original.clone();
        cfmakeraw(&mut raw);
        tcsetattr(stdin(), SetArg::TCSANOW, &raw).context("putting the terminal into raw mode")?;
        Ok(Some(RawMode { original }))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        let _ = tcsetattr(stdin(), SetArg::TCSANOW, &self.original);
    }
}

/// Returns the window's columns and rows, or `None` without a terminal.
pub fn size() -> Option<(u16, u16)> {
    let mut window = libc::winsize { ws_row: 0, ws_col: 0, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: TIOCGWINSZ writes one winsize to the pointer, which is valid for the call; descriptor 1 need not be a
    // terminal.
    let result = unsafe { libc::ioctl(libc::STDOUT_FILENO, libc::TIOCGWINSZ, &raw mut window) };
    (result == 0 && window.ws_col > 0).then_some((window.ws_col, window.ws_row))
}
