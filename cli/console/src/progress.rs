//! Progress of long commands on stderr: a live line on a terminal, plain lines elsewhere, and nothing with `--quiet`.

use crate::units::binary_bytes;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use skiff_base::escape::Escape as _;
use std::io::{IsTerminal as _, Write as _};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

/// How often a step that is still running prints a plain line.
const PLAIN_INTERVAL: Duration = Duration::from_secs(5);

#[derive(clap::Args, Debug, Clone, Copy, Default)]
pub struct ProgressArgs {
    /// Do not show progress
    #[arg(short, long)]
    pub quiet: bool,
}

impl ProgressArgs {
    /// Starts a step, which ends when it is dropped. `message` describes what the command does or waits for.
    pub fn step(self, message: impl Into<String>) -> Step {
        let bar = ProgressBar::hidden().with_message(message.into().one_line());
        let (stop_sender, stop_receiver) = mpsc::channel();
        let is_plain = !self.quiet && !std::io::stderr().is_terminal();

        if is_plain {
            print(&line(&bar));
            let bar = bar.clone();
            std::thread::spawn(move || {
                while stop_receiver.recv_timeout(PLAIN_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    print(&format!("{} ({} s)", line(&bar), bar.elapsed().as_secs()));
                }
            });
        } else if !self.quiet {
            let write_amount = |state: &indicatif::ProgressState, out: &mut dyn std::fmt::Write| {
                let _ = out.write_str(&amount(state.pos(), state.len(), state.per_sec()));
            };
            let style = ProgressStyle::with_template("{spinner} {msg}{amount} ({elapsed})");
            bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_spinner()).with_key("amount", write_amount));
            bar.set_draw_target(ProgressDrawTarget::stderr());
            bar.enable_steady_tick(Duration::from_millis(100));
        }
        Step { bar, is_plain, quiet: self.quiet, _running: stop_sender }
    }
}

/// One step of a command, optionally with a count of bytes.
pub struct Step {
    bar: ProgressBar,
    is_plain: bool,
    quiet: bool,
    _running: mpsc::Sender<()>,
}

impl Step {
    /// Changes the step's message.
    pub fn set_message(&self, message: impl Into<String>) {
        let message = message.into().one_line();
        if message != self.bar.message() {
            self.bar.set_message(message);
            if self.is_plain {
                print(&line(&self.bar));
            }
        }
    }

    /// The byte counter: `set_length`, `inc`, `set_position`, `wrap_read` and `wrap_write`.
    pub fn bytes(&self) -> &ProgressBar {
        &self.bar
    }
}

impl Drop for Step {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
        let bytes = self.bar.position();
        let seconds = self.bar.elapsed().as_secs_f64();
        // A plain step without a byte count has nothing to add to its first line.
        if !self.quiet && (bytes > 0 || !self.is_plain) {
            print(&format!("{}{}", self.bar.message(), amount(bytes, None, bytes as f64 / seconds)));
        }
    }
}

fn line(bar: &ProgressBar) -> String {
    bar.message() + &amount(bar.position(), bar.length(), bar.per_sec())
}

fn amount(bytes: u64, total: Option<u64>, per_second: f64) -> String {
    let total = total.map(|total| format!(" of {}", binary_bytes(total))).unwrap_or_default();
    if bytes == 0 {
        String::new()
    } else {
        format!(": {}{total}, {}/s", binary_bytes(bytes), binary_bytes(per_second as u64))
    }
}

fn print(line: &str) {
    let _ = writeln!(std::io::stderr(), "{line}");
}
