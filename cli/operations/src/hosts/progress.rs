//! The progress of several hosts on stderr: a live line for each on a terminal, and plain lines elsewhere.

use indicatif::{MultiProgress, ProgressBar, ProgressFinish, ProgressStyle};
use skiff_base::escape::Escape as _;
use skiff_console::progress::ProgressArgs;
use skiff_console::units::binary_bytes;
use std::io::IsTerminal as _;
use std::time::Duration;

pub struct Board {
    /// `None` with `--quiet`, and without a terminal.
    live: Option<MultiProgress>,
    is_plain: bool,
    label_width: usize,
}

impl Board {
    pub fn new<'a>(progress: ProgressArgs, labels: impl Iterator<Item = &'a str>) -> Board {
        let is_terminal = std::io::stderr().is_terminal();
        Board {
            live: (!progress.quiet && is_terminal).then(MultiProgress::new),
            is_plain: !progress.quiet && !is_terminal,
            label_width: labels.map(|label| label.chars().count()).max().unwrap_or_default(),
        }
    }

    /// Call it after the last prompt, because the line is redrawn from now on.
    pub fn line(&self, label: &str) -> Line {
        let bar = self.live.as_ref().map_or_else(ProgressBar::hidden, |live| live.add(ProgressBar::no_length()));
        let style = ProgressStyle::with_template("{spinner} {prefix}  {wide_msg}");
        bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_spinner()));
        bar.set_prefix(format!("{label:width$}", width = self.label_width));
        if self.live.is_some() {
            bar.enable_steady_tick(Duration::from_millis(100));
        }
        Line { bar: bar.with_finish(ProgressFinish::AndClear), is_plain: self.is_plain }
    }
}

/// One host's progress.
pub struct Line {
    bar: ProgressBar,
    is_plain: bool,
}

impl Line {
    pub fn set(&self, message: &str) {
        if self.is_plain && message != self.bar.message() {
            eprintln!("{}  {message}", self.bar.prefix());
        }
        self.bar.set_message(message.one_line());
    }

    /// Reports a copy in quarters as plain lines, and continuously on a terminal.
    pub fn set_copied(&self, bytes: usize, total_bytes: usize) {
        let step = if self.is_plain { 25 } else { 1 };
        let percent = bytes * 100 / total_bytes.max(1) / step * step;
        self.set(&format!("copying the binary: {percent} % of {}", binary_bytes(total_bytes as u64)));
    }

    /// Prints a message that stays, even with `--quiet`.
    pub fn note(&self, message: &str) {
        self.bar.suspend(|| eprintln!("{message}"));
    }

    pub fn finish(&self) {
        self.bar.finish_and_clear();
    }
}
