//! Prints a build's progress to stderr, and its result to stdout.

use super::args::BuildArgs;
use anyhow::Context as _;
use skiff_console::units::decimal_bytes;
use skiff_context::error::sanitize;
use skiff_context::messages::Event;
use std::io::Write as _;
use std::process::ExitCode;

pub fn print_event(event: Event) {
    let line = match event {
        Event::Step { stage: Some(stage), number, of, text } => sanitize(&format!("[{stage} {number}/{of}] {text}")),
        Event::Step { stage: None, number, of, text } => sanitize(&format!("[{number}/{of}] {text}")),
        Event::Cached => "  CACHED".into(),
        Event::Output(lines) => format!("  {}", lines.replace('\n', "\n  ")),
        Event::Done { ms } => format!("  DONE {:.1}s", ms as f64 / 1000.0),
        Event::Note(text) => sanitize(&text),
        Event::Warning(text) => format!("warning: {}", sanitize(&text)),
    };

    if let Err(error) = std::io::stderr().write_all((line + "\n").as_bytes()) {
        tracing::trace!("the build continues without its output: {error}");
    }
}

pub fn print_result(args: &BuildArgs, id: &str, bytes: u64) -> anyhow::Result<()> {
    if args.quiet {
        outln!("{id}");
    } else {
        let name = args.tag.first().map_or("an image without a name", String::as_str);
        outln!("built {name} {id} {}", decimal_bytes(bytes));
    }

    let Some(path) = &args.iidfile else { return Ok(()) };
    std::fs::write(path, id).with_context(|| format!("writing {}", path.display()))
}

pub fn interrupted() -> ExitCode {
    eprintln!("skiff: the build was interrupted; completed steps are cached for the next build");
    ExitCode::from(130)
}
