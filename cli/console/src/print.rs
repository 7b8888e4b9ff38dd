//! Writes the output of a command to stdout, as text or JSON.

use skiff_base::escape::Escape as _;
use skiff_json::json;
use std::io::{IsTerminal as _, Write as _};

/// The flag `-o json` of commands that list things other than API objects.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct JsonArgs {
    /// Output format
    #[arg(short, long, value_name = "FORMAT", value_parser = ["json"])]
    output: Option<String>,
}

impl JsonArgs {
    /// Prints `data` as JSON if the flag was given, and otherwise the text.
    pub fn print(&self, data: &impl serde::Serialize, text: impl FnOnce() -> String) -> anyhow::Result<()> {
        print_text(&if self.output.is_some() { format!("{:#}\n", json!(data)) } else { text() })
    }
}

/// Writes to stdout and flushes. Control characters are escaped.
pub fn print_text(text: &str) -> anyhow::Result<()> {
    print_bytes(text.printable().as_bytes())
}

/// Prints a format that programs read, such as YAML. It is escaped only on a terminal.
pub fn print_data(text: &str) -> anyhow::Result<()> {
    if std::io::stdout().is_terminal() { print_text(text) } else { print_bytes(text.as_bytes()) }
}

pub fn print_bytes(bytes: &[u8]) -> anyhow::Result<()> {
    let mut out = std::io::stdout().lock();
    out.write_all(bytes)?;
    out.flush()?;
    Ok(())
}

/// Whether the error is a closed stdout pipe (`skiff get pods | head -1`).
pub fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<std::io::Error>().is_some_and(|io_error| io_error.kind() == std::io::ErrorKind::BrokenPipe)
}
