//! Prints the lines of an operation, and what it waits for. Both may contain tenants' text.

use skiff_base::escape::Escape as _;
use skiff_console::print::print_text;
use skiff_console::progress::{ProgressArgs, Step};
use skiff_routes::operations::Line;

pub struct Reporter {
    progress: ProgressArgs,
    step: Option<Step>,
}

impl Reporter {
    pub fn new(progress: ProgressArgs) -> Reporter {
        Reporter { progress, step: None }
    }

    pub fn wait(&mut self, message: &str) {
        if !message.is_empty() {
            self.step.get_or_insert_with(|| self.progress.step(message)).set_message(message);
        }
    }

    pub fn end_step(&mut self) {
        self.step = None;
    }

    pub fn print(&mut self, lines: &[Line]) -> anyhow::Result<()> {
        for line in lines {
            if let Line::Step(text) = line {
                self.wait(text);
            }
            self.end_step();

            match line {
                Line::Stdout(text) => print_text(&format!("{}\n", text.one_line()))?,
                Line::Stderr(text) => eprintln!("{}", text.one_line()),
                Line::Step(_) => {}
            }
        }
        Ok(())
    }
}
